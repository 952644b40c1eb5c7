package alerts

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// An access request is an alert until it is answered or acknowledged. An automatically granted request only
// notifies the owners. Request messages count only if the pager sent them.
func TestRequests(t *testing.T) {
	s, seq := &State{Caller: caller, Name: "call"}, 0
	ask := bus.AccessRequestInfo{Room: "ops", Handle: "bob", Role: bus.Writer, Seconds: 5400, Why: "restore db1", At: begin}
	in := ask
	in.Through, in.ExpiresAt = "oncall", begin.Add(time.Hour)
	later := ask
	later.At = begin.Add(time.Minute)
	const wish = "bob asks to be writer of room ops for 1h30m: restore db1"
	for _, step := range []struct {
		what    string
		all     []bus.AccessRequestInfo
		sent    int
		waiting int
		says    string
	}{
		{"asked", []bus.AccessRequestInfo{ask}, 1, 1, wish},
		{"nothing new", []bus.AccessRequestInfo{ask}, 0, 1, wish},
		{"asked again", []bus.AccessRequestInfo{later}, 2, 1, wish},
		{"answered", nil, 1, 0, "It is over: " + wish},
		{"no answer needed", []bus.AccessRequestInfo{in}, 1, 0, "bob is writer of room ops until " + begin.Add(time.Hour).Format("15:04 UTC, 2 January") + ", as a member of oncall: restore db1"},
		{"left", nil, 1, 0, "It is over: " + wish},
	} {
		out := s.Requests(step.all, func(bus.RoomID) []string { return []string{"ann"} })
		for _, m := range out {
			seq++
			if _, err := bus.ParseTopic(m.Topic); err != nil {
				t.Error(err)
			}
			said := client.Message{Sender: bob, Topic: m.Topic, Data: m.Data, Header: m.Header, Seq: uint64(seq), Time: begin} //nolint:gosec // a few
			before := s.Says()
			if s.Hear(said, people[bob]); s.Says() != before {
				t.Errorf("%s: bob says %q himself", step.what, m.Topic)
			}
			said.Sender = caller
			s.Hear(said, people[caller])
		}
		if len(out) != step.sent || len(s.Waiting()) != step.waiting || s.Says() != step.says {
			t.Errorf("%s: %d messages, %d wait, and it says %q, not %q", step.what, len(out), len(s.Waiting()), s.Says(), step.says)
		}
		if told := slices.Contains(s.Told(), "ann"); told != strings.Contains("no answer needed, left", step.what) {
			t.Errorf("%s: the owner is told: %t", step.what, told)
		}
	}
}
