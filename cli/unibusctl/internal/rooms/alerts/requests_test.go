package alerts

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// An access request is an alert until it is answered or acknowledged. An automatically granted request only
// notifies the owners. Request messages count only if the pager sent them.
func TestAccessRequestsBecomeAlerts(t *testing.T) {
	s, seq := &State{Pager: pagerKey}, 0
	pending := bus.AccessRequestInfo{Room: "ops", Handle: "bob", Role: bus.Writer, Seconds: 5400, Why: "restore db1", At: testStart}
	granted := pending
	granted.Through, granted.ExpiresAt = "oncall", testStart.Add(time.Hour)
	later := pending
	later.At = testStart.Add(time.Minute)
	const requestText = "bob asks to be writer of room ops for 1h30m: restore db1"
	texts := func() string {
		var all []string
		for _, a := range s.Open() {
			all = append(all, a.Text)
		}
		return strings.Join(all, "\n")
	}
	for _, step := range []struct {
		what    string
		all     []bus.AccessRequestInfo
		sent    int
		waiting int
		says    string
	}{
		{"asked", []bus.AccessRequestInfo{pending}, 1, 1, requestText},
		{"nothing new", []bus.AccessRequestInfo{pending}, 0, 1, requestText},
		{"asked again", []bus.AccessRequestInfo{later}, 2, 1, requestText},
		{"answered", nil, 1, 0, ""},
		{
			"no answer needed",
			[]bus.AccessRequestInfo{granted},
			1, 0,
			"bob is writer of room ops until " + testStart.Add(time.Hour).Format("15:04 UTC, 2 January") + ", as a member of oncall: restore db1",
		},
		{"left", nil, 1, 0, ""},
	} {
		out := s.RequestMessages(step.all, func(bus.RoomID) string { return "ann" })
		for _, m := range out {
			seq++
			if _, err := bus.ParseTopic(m.Topic); err != nil {
				t.Error(err)
			}
			msg := client.Message{Sender: bob, Topic: m.Topic, Data: m.Data, Header: m.Header, Seq: uint64(seq), Time: testStart}
			before := texts()
			if s.Apply(msg, testMembers[bob]); texts() != before {
				t.Errorf("%s: bob says %q himself", step.what, m.Topic)
			}
			if told := m.Header.Get(PagedHeader) == "ann"; told != (step.what == "no answer needed") {
				t.Errorf("%s: the owner is told: %t", step.what, told)
			}
			msg.Sender = pagerKey
			s.Apply(msg, testMembers[pagerKey])
		}
		if len(out) != step.sent || len(s.Unacked()) != step.waiting || texts() != step.says {
			t.Errorf("%s: %d messages, %d wait, and it says %q, not %q", step.what, len(out), len(s.Unacked()),
				texts(), step.says)
		}
	}
}
