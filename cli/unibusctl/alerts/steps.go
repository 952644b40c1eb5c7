package alerts

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/client"
)

// Escalation is one escalation step, whose users are paged together.
type Call struct {
	Step  int       // starts at 1
	Since time.Time // when the step began, or begins
	Upto  uint64    // sequence number of the newest alert that the step covers
}

// NextStep returns the next escalation step, and whether it is due: an alert is unacknowledged, and Since has
// passed. Each step lasts for wait. A new alert repeats the current step without delaying the next.
func (s *State) Next(now time.Time, wait time.Duration) (c Call, due bool) {
	waiting := s.Waiting()
	if len(waiting) == 0 {
		return c, false
	}
	c.Upto = waiting[len(waiting)-1].Seq
	if s.step == 0 {
		c.Step, c.Since = 1, now
		return c, true
	}
	c.Step, c.Since = s.step+1, s.since.Add(wait)
	if now.Before(c.Since) && slices.ContainsFunc(waiting, func(a Alert) bool { return !a.rung }) {
		c.Step, c.Since = s.step, s.since
	}
	return c, !now.Before(c.Since)
}

// RecordPage records that these users were paged in step c.
func (s *State) Called(c Call, who []string) {
	if c.Step >= s.step {
		s.step, s.since = c.Step, c.Since
	}
	for i := range s.open {
		s.open[i].rung = s.open[i].rung || s.open[i].Seq <= c.Upto
	}
	s.tell(who)
}

func (s *State) tell(who []string) {
	for _, h := range who {
		if h != "" {
			if s.told == nil {
				s.told = map[string]bool{}
			}
			s.told[h] = true
		}
	}
}

// Notified returns the users who may have a notification about current or past alerts.
func (s *State) Told() []string { return slices.Sorted(maps.Keys(s.told)) }

// ClearNotified records that a user's notification needs no further updates.
func (s *State) Settled(who string) { delete(s.told, who) }

// PageMessage returns the message that records a page in the room, for members and standby pagers.
func (s *State) Message(c Call, who []string) client.Outgoing {
	return client.Outgoing{
		Topic: fmt.Sprintf("%s.%d.%d.%s", topicCall, c.Upto, c.Step, s.Name),
		Data:  []byte("called " + strings.Join(who, ", ")),
		Header: nats.Header{
			calledHeader: {strings.Join(who, ",")},
			sinceHeader:  {c.Since.UTC().Format(time.RFC3339Nano)},
		},
	}
}

// IsAck reports whether topic is that of an acknowledgement.
func Takes(topic string) bool { return strings.HasPrefix(topic, topicAck+".") }

// AckMessage returns an acknowledgement. which is an alert's sequence number, or FIRST-LAST for all
// unacknowledged alerts in that range. who is the acknowledging user, or empty for the sender.
func Has(which, who string) client.Outgoing {
	if who == "" {
		return client.Outgoing{Topic: topicAck + "." + which, Data: []byte("I have it")}
	}
	return client.Outgoing{Topic: topicAck + "." + which + "." + who, Data: []byte(who + " has it")}
}
