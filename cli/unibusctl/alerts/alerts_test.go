package alerts

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

var (
	pagerKey, bob, alertmanagerKey, otherHookKey, unknownKey = bus.UserKey{1}, bus.UserKey{2}, bus.UserKey{3}, bus.UserKey{4}, bus.UserKey{5}

	testMembers = map[bus.UserKey]bus.MemberInfo{
		pagerKey: {Handle: "caller"}, bob: {Handle: "bob"}, alertmanagerKey: {
			Handle: "h1",
			Hook:   "am",
		}, otherHookKey: {Handle: "h2", Hook: "other"},
	}
	testStart = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
)

// newMessage builds a test message. A newline in text separates the text from a JSON document.
func newMessage(seq int, who bus.UserKey, topic, text string) client.Message {
	m := client.Message{
		Room: "alerts", Sender: who, Topic: topic, Data: []byte(text), Seq: uint64(seq),
		Time: testStart.Add(time.Duration(seq) * time.Second),
	}
	if at := strings.Index(text, "\n{"); at >= 0 {
		m.Header = nats.Header{bus.OriginalHeader: {strconv.Itoa(at + 1)}}
	}
	return m
}

// alertmanagerJSON builds an Alertmanager payload. Each alert is NAME, or NAME! if it is resolved.
func alertmanagerJSON(start int, names ...string) string {
	var all []string
	for _, name := range names {
		name, over := strings.CutSuffix(name, "!")
		status := map[bool]string{false: "firing", true: "resolved"}[over]
		all = append(all, fmt.Sprintf(`{"status":%q,"labels":{"alertname":%q,"job":"x"},"startsAt":"2027-01-01T00:%02d:00Z"}`, status, name, start))
	}
	return "some text\n" + `{"groupKey":"x","alerts":[` + strings.Join(all, ",") + `]}`
}

// Firing, acknowledged and resolved alerts are derived from the room's messages.
func TestStateIsDerivedFromMessages(t *testing.T) {
	s := &State{Pager: pagerKey, Name: "call"}
	long := strings.Repeat("ü", 300)
	for i, step := range []struct {
		who         bus.UserKey
		topic, text string
		waiting     int
		says        string
	}{
		{bob, "text", "FIRING is a word", 0, "Nothing is open."},
		{alertmanagerKey, "am", alertmanagerJSON(1, "DiskFull"), 1, "DiskFull (job=x)"},  // 2
		{alertmanagerKey, "am", alertmanagerJSON(1, "DiskFull"), 1, "DiskFull (job=x)"},  // a reminder
		{otherHookKey, "other", alertmanagerJSON(1, "DiskFull!"), 1, "DiskFull (job=x)"}, // another hook cannot resolve it
		{alertmanagerKey, "ack.2", "", 1, "DiskFull (job=x)"},                            // a hook cannot acknowledge
		{alertmanagerKey, "call.9.9.call", "", 1, "DiskFull (job=x)"},
		{unknownKey, "ack.2", "", 1, "DiskFull (job=x)"},
		{bob, "ack.1-9.carol", "", 1, "DiskFull (job=x)"}, // only the pager may acknowledge for others
		{pagerKey, "ack.1-2.bob", "", 0, "bob has it: DiskFull (job=x)"},
		{pagerKey, "ack.1-2.carol", "", 0, "bob has it: DiskFull (job=x)"}, // 10: a range skips acknowledged alerts
		{bob, "alert", "backup failed\nall of it", 1, "backup failed\nbob has it: DiskFull (job=x)"},
		{
			alertmanagerKey, "am", alertmanagerJSON(2, "DiskFull", "CPU"), 2,
			"backup failed\nCPU (job=x)\nbob has it: DiskFull (job=x)",
		},
		{bob, "ack.11", "", 1, "CPU (job=x)\nbob has it: DiskFull (job=x)"},
		// a single sequence number reassigns the alert
		{pagerKey, "ack.2", "", 1, "CPU (job=x)\ncaller has it: DiskFull (job=x)"},
		// 15: Alertmanager has forgotten when they began
		{alertmanagerKey, "alert", alertmanagerJSON(5, "DiskFull!", "CPU!"), 0, "It is over: CPU (job=x)"},
		{alertmanagerKey, "am", alertmanagerJSON(5, "CPU!"), 0, "It is over: CPU (job=x)"},
		{alertmanagerKey, "am", "FIRING CPU: busy (job=x), since 2027-01-01 00:00:00 UTC\n[cut: the document of 2000000 bytes does not fit into a message]", 1, "CPU: busy (job=x)"},
		{alertmanagerKey, "am", alertmanagerJSON(5, "CPU!"), 0, "It is over: CPU: busy (job=x)"},
		{unknownKey, "x", alertmanagerJSON(5, "RAM"), 1, "RAM (job=x)"}, // a hook too new to be in the member list
		{pagerKey, "ack.1-99.bob", "", 0, "bob has it: RAM (job=x)"},    // 20
		{bob, "alert", long, 1, long[:250] + "…\nbob has it: RAM (job=x)"},
		{bob, "alert", "a\xffb", 2, long[:250] + "…\na\uFFFDb\nbob has it: RAM (job=x)"},
	} {
		m := newMessage(i+1, step.who, step.topic, step.text)
		if s.Apply(m, testMembers[step.who]); len(s.Unacked()) != step.waiting || s.Summary() != step.says {
			t.Errorf("message %d, %s: %d wait, and it says %q, not %q", i+1, step.topic, len(s.Unacked()), s.Summary(), step.says)
		}
	}
	s.Expire(testStart.Add(MaxAge + time.Minute))
	if len(s.Open()) > 0 {
		t.Errorf("after a day: %q", s.Summary())
	}
}

// healthchecks.io sends only a check's name, and whether it is up or down.
func TestHealthchecksAlertResolves(t *testing.T) {
	s := &State{}
	for i, step := range []struct {
		topic, text string
		open        int
	}{
		{"checks", "backup is down", 0}, // no alert without the topic "alert"
		{"alert", "backup is down", 1}, {"alert", "backup is down", 1}, {"alert", "web is down", 2}, {
			"checks",
			"backup is up", 1,
		}, {"checks", "backup is up", 1},
	} {
		if s.Apply(newMessage(i+1, alertmanagerKey, step.topic, step.text),
			testMembers[alertmanagerKey]); len(s.Open()) != step.open {
			t.Errorf("after %d messages %d are open, want %d", i+1, len(s.Open()), step.open)
		}
	}
	if s.Remove(4); len(s.Open()) != 0 {
		t.Error("a deleted message still says something")
	}
}

// Acknowledging a group leaves other alerts alone, unless one message reported both.
func TestAckRangesCoverOnlyTheGroup(t *testing.T) {
	s := &State{}
	for i, names := range [][]string{{"A"}, {"A2", "B"}, {"A3"}, {"B2"}, {"A4"}, {"A5"}} {
		s.Apply(newMessage(i+1, alertmanagerKey, "am", alertmanagerJSON(1, names...)), testMembers[alertmanagerKey])
	}
	s.Ack("5", "bob")
	isA := func(a Alert) bool { return a.Name[0] == 'A' }
	if which := s.AckRanges(isA); !slices.Equal(which, []string{"1-3", "6-6"}) {
		t.Errorf("the group is %q", which)
	}
	for _, which := range s.AckRanges(isA) {
		s.Ack(which, "ann")
	}
	if unacked := s.Unacked(); len(unacked) != 1 || unacked[0].Name != "B2" || s.AckRanges(isA) != nil {
		t.Errorf("%+v is left", unacked)
	}
}

// A notification fits into ntfy's limit of 4,095 bytes, however many alerts are firing.
func TestSummaryFitsNtfyLimit(t *testing.T) {
	s := &State{}
	for i := range 50 {
		s.Apply(newMessage(i+1, bob, "alert", strings.Repeat("\xff😀", 500)), testMembers[bob])
	}
	if says := s.Summary(); len(says) > 4000 || !utf8.ValidString(says) || !strings.HasSuffix(says, "\nand 38 more") {
		t.Errorf("%d bytes: %q", len(says), says)
	}
}

// A page is due immediately, again after each wait, and for each new alert.
func TestEscalationSteps(t *testing.T) {
	s := &State{Pager: pagerKey, Name: "call"}
	const wait = 5 * time.Minute
	at := func(seconds int) time.Time { return testStart.Add(time.Duration(seconds) * time.Second) }
	expect := func(seconds, step, since int, due bool) Escalation {
		t.Helper()
		c, is := s.NextStep(at(seconds), wait)
		if c.Step != step || is != due || step > 0 && !c.Since.Equal(at(since)) {
			t.Errorf("after %d s: step %d since %s, due %t; want %d since %s, %t", seconds, c.Step, c.Since, is, step,
				at(since), due)
		}
		return c
	}
	expect(0, 0, 0, false)
	s.Apply(newMessage(1, bob, "alert", "a"), testMembers[bob])
	first := expect(2, 1, 2, true)
	s.RecordPage(first, []string{"ann"})
	expect(3, 2, 302, false)
	s.Apply(newMessage(100, bob, "alert", "b"), testMembers[bob])
	again := expect(100, 1, 2, true) // repeats step 1, without delaying step 2
	if again.LastSeq != 100 {
		t.Errorf("the call is about alerts up to %d", again.LastSeq)
	}
	s.RecordPage(again, []string{"ann"})
	expect(101, 2, 302, false)
	s.RecordPage(expect(302, 2, 302, true), []string{"bob"})
	if told := s.Notified(); !slices.Equal(told, []string{"ann", "bob"}) {
		t.Errorf("told: %q", told)
	}
	s.Apply(newMessage(310, bob, "ack.1-100", ""), testMembers[bob])
	expect(400, 0, 0, false)
	s.Apply(newMessage(500, bob, "alert", "c"), testMembers[bob])
	expect(500, 1, 500, true) // escalation restarts
}

// Pages are recorded in the room, so a standby pager resumes at the same escalation step.
func TestStandbyPagerResumesEscalation(t *testing.T) {
	one := &State{Pager: pagerKey, Name: "call"}
	two := &State{Pager: pagerKey, Name: "call"}
	mail := &State{Pager: pagerKey, Name: "mail"} // a second pager of the same user
	alert := newMessage(1, bob, "alert", "a")
	for _, s := range []*State{one, two, mail} {
		s.Apply(alert, testMembers[bob])
	}
	c, _ := one.NextStep(testStart.Add(time.Minute), time.Hour)
	one.RecordPage(c, []string{"ann", "bob"})
	out := one.PageMessage(c, []string{"ann", "bob"})
	m := client.Message{
		Sender: pagerKey, Topic: out.Topic, Data: out.Data, Header: out.Header, Seq: 2,
		Time: testStart.Add(2 * time.Minute),
	}
	two.Apply(m, testMembers[pagerKey])
	mail.Apply(m, testMembers[pagerKey])
	if !reflect.DeepEqual(one.Notified(), two.Notified()) {
		t.Errorf("told: %q and %q", one.Notified(), two.Notified())
	}
	if a, due := two.NextStep(testStart.Add(3*time.Minute), time.Hour); due || a.Step != 2 ||
		!a.Since.Equal(testStart.Add(time.Hour+time.Minute)) {
		t.Errorf("it goes on with step %d at %s", a.Step, a.Since)
	}
	if _, due := mail.NextStep(testStart.Add(3*time.Minute), time.Hour); !due {
		t.Error("a caller takes the calls of another one for its own")
	}
	if _, err := bus.ParseTopic(out.Topic); err != nil {
		t.Error(err)
	}
}

// For random messages, the open alerts match each hook's latest report, and a replay from Cursor rebuilds the
// same state.
func TestReplayFromCursorRebuildsState(t *testing.T) {
	names := []string{"a", "b", "c"}
	senders := []bus.UserKey{alertmanagerKey, otherHookKey}
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 1))
		s := &State{Pager: pagerKey, Name: "call"}
		var all []client.Message
		firingByID := map[string]bool{}
		for seq := 1; seq <= 60; seq++ {
			hook := senders[r.IntN(2)]
			which := strconv.Itoa(r.IntN(seq) + 1)
			if r.IntN(2) == 0 {
				which += "-" + strconv.Itoa(r.IntN(seq)+1)
			}
			var m client.Message
			switch r.IntN(6) {
			case 0:
				m = newMessage(seq, bob, "alert", "plain")
			case 1:
				m = newMessage(seq, bob, "ack."+which, "")
			case 2:
				m = newMessage(seq, pagerKey, "ack."+which+".ann", "")
			case 3:
				m = newMessage(seq, hook, "ack."+which, "")
			default:
				name := names[r.IntN(3)]
				firing := r.IntN(2) == 0
				if firingByID[hook.Hex()+name] = firing; firing {
					m = newMessage(seq, hook, "x", alertmanagerJSON(seq%60, name))
				} else {
					m = newMessage(seq, hook, "x", alertmanagerJSON(seq%60, name+"!"))
				}
			}
			all = append(all, m)
			s.Apply(m, testMembers[m.Sender])

			n := 0
			for _, a := range s.Open() {
				if a.Text != "plain" {
					n++
				}
			}
			want := 0
			for _, is := range firingByID {
				if is {
					want++
				}
			}
			if n != want {
				t.Fatalf("seed %d, message %d: %d fire, not %d", seed, seq, n, want)
			}
			next, _ := s.Cursor(uint64(seq)+1, m.Time)
			later := &State{Pager: pagerKey, Name: "call"}
			for _, m := range all[next-1:] {
				later.Apply(m, testMembers[m.Sender])
			}
			if !slices.EqualFunc(s.Open(), later.Open(), func(a, b Alert) bool { return reflect.DeepEqual(a, b) }) {
				t.Fatalf("seed %d, message %d: from %d on it is\n%+v, not\n%+v", seed, seq, next, later.Open(), s.Open())
			}
		}
	}
}
