package alerts

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"


	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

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

