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
type Escalation struct {
	Step    int       // starts at 1
	Since   time.Time // when the step began, or begins
	LastSeq uint64    // sequence number of the newest alert that the step covers
}

// NextStep returns the next escalation step, and whether it is due: an alert is unacknowledged, and Since has
// passed. Each step lasts for wait. A new alert repeats the current step without delaying the next.
func (s *State) NextStep(now time.Time, wait time.Duration) (c Escalation, due bool) {
	unacked := s.Unacked()
	if len(unacked) == 0 {
		return c, false
	}
	c.LastSeq = unacked[len(unacked)-1].Seq
	if s.step == 0 {
		c.Step, c.Since = 1, now
		return c, true
	}
	c.Step, c.Since = s.step+1, s.stepStart.Add(wait)
	if now.Before(c.Since) && slices.ContainsFunc(unacked, func(a Alert) bool { return !a.paged }) {
		c.Step, c.Since = s.step, s.stepStart
	}
	return c, !now.Before(c.Since)
}

// RecordPage records that these users were paged in step c.
func (s *State) RecordPage(c Escalation, who []string) {
	if c.Step >= s.step {
		s.step, s.stepStart = c.Step, c.Since
	}
	for i := range s.open {
		s.open[i].paged = s.open[i].paged || s.open[i].Seq <= c.LastSeq
	}
	s.markNotified(who)
}

func (s *State) markNotified(who []string) {
	for _, h := range who {
		if h != "" {
			if s.notified == nil {
				s.notified = map[string]bool{}
			}
			s.notified[h] = true
		}
	}
}

// Notified returns the users who may have a notification about current or past alerts.
func (s *State) Notified() []string { return slices.Sorted(maps.Keys(s.notified)) }

// ClearNotified records that a user's notification needs no further updates.
func (s *State) ClearNotified(who string) { delete(s.notified, who) }

// PageMessage returns the message that records a page in the room, for members and standby pagers.
func (s *State) PageMessage(c Escalation, who []string) client.OutgoingMessage {
	return client.OutgoingMessage{
		Topic: fmt.Sprintf("%s.%d.%d.%s", topicPage, c.LastSeq, c.Step, s.Name),
		Data:  []byte("called " + strings.Join(who, ", ")),
		Header: nats.Header{
			pagedHeader: {strings.Join(who, ",")},
			sinceHeader: {c.Since.UTC().Format(time.RFC3339Nano)},
		},
	}
}

// IsAck reports whether topic is that of an acknowledgement.
func IsAck(topic string) bool { return strings.HasPrefix(topic, topicAck+".") }

// AckMessage returns an acknowledgement. which is an alert's sequence number, or FIRST-LAST for all
// unacknowledged alerts in that range. who is the acknowledging user, or empty for the sender.
func AckMessage(which, who string) client.OutgoingMessage {
	if who == "" {
		return client.OutgoingMessage{Topic: topicAck + "." + which, Data: []byte("I have it")}
	}
	return client.OutgoingMessage{Topic: topicAck + "." + which + "." + who, Data: []byte(who + " has it")}
}
