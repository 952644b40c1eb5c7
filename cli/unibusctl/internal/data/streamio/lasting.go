package streamio

import (
	"bytes"
	"slices"
	"time"

	"unibus.internal/internal/backuplogin"
	"unibus.internal/internal/jsapi"
)

// This file decides which of the uploaded messages a pair must still have. A setting excuses only what it can have removed.

const (
	// expiryStep is the precision of the times of expiry. It also allows for servers whose clocks differ.
	expiryStep     = time.Minute
	scheduleHeader = "\r\nNats-Schedule:"
)

// lastingMessages are the sequences of the messages that nothing but their age removes from a closed stream with paused consumers.
type lastingMessages struct {
	config    jsapi.StreamConfig
	consumers []placedConsumer // only if they remove messages
	began     time.Time
	byExpiry  map[time.Duration]*SequenceSet // after began
}

type placedConsumer struct {
	settings  jsapi.ConsumerConfig
	delivered uint64
}

func (w *Writer) newLasting(began time.Time) *lastingMessages {
	l := &lastingMessages{config: w.own().With(w.interimSettings()), began: began, byExpiry: map[time.Duration]*SequenceSet{}}
	if l.config.RemovesConsumed() {
		for _, c := range w.Consumers {
			l.consumers = append(l.consumers, placedConsumer{c.settings(), w.states[c.Name].Delivered.Stream})
		}
	}
	return l
}

func (l *lastingMessages) add(m Message) {
	mayHaveAcknowledged := func(c placedConsumer) bool { return m.Seq <= c.delivered && selects(c.settings, m.Subject) }
	isSchedule := l.config.AllowSchedules && bytes.Contains(m.Header, []byte(scheduleHeader))
	if isSchedule || slices.ContainsFunc(l.consumers, mayHaveAcknowledged) {
		return
	}
	left := backuplogin.MaxSession // no upload lasts longer
	if lifetime, expires := m.lifetime(l.config); expires {
		left = min(left, time.Unix(0, m.Nanos).Add(lifetime).Sub(l.began)).Truncate(expiryStep)
	}
	if left <= 0 {
		return
	}
	if l.byExpiry[left] == nil {
		l.byExpiry[left] = &SequenceSet{}
	}
	l.byExpiry[left].Add(m.Seq)
}

// take is add for a reader of messages.
func (l *lastingMessages) take(m Message) error {
	l.add(m)
	return nil
}

// count returns how many of the messages in [from, to] cannot have expired yet.
func (l *lastingMessages) count(from, to uint64, now time.Time) (count uint64) {
	for left, set := range l.byExpiry {
		if left > now.Sub(l.began)+expiryStep {
			count += set.CountIn(from, to)
		}
	}
	return count
}

// countLost returns how many messages from a sequence on are not among those that were read, although nothing can have removed
// them. after is the stream at the end of that reading.
func (w *Writer) countLost(read *lastingMessages, from uint64, after jsapi.StreamInfo) uint64 {
	config := w.lasting.config
	var replaced uint64
	if added := excess(after.State.LastSeq, w.LastSeq); added > 0 && config.IsSelfDriven() {
		if config.AllowRollup { // one new message can replace all others
			return 0
		}
		if config.MaxMsgs > 0 || config.MaxBytes > 0 || config.Mirror != nil { // a mirror skips to the first message of its origin
			from = max(from, after.State.FirstSeq)
		}
		if config.MaxPerSubject > 0 {
			replaced = added
		}
	}
	return excess(w.lasting.count(from, w.LastSeq, after.Now), read.count(from, w.LastSeq, after.Now)+replaced)
}
