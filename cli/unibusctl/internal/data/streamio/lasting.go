package streamio

import (
	"bytes"
	"slices"
	"time"

	"unibus.internal/internal/backup/backuplogin"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file decides which uploaded messages a stream must still have after its handover. A missing message is excused
// only if the stream's settings can have removed it.

const (
	// expiryStep is the precision to which expiry times are tracked. It also allows for clock differences between
	// servers.
	expiryStep     = time.Minute
	scheduleHeader = "\r\nNats-Schedule:"
)

// requiredMessages records the sequences of the messages that a stream must keep until they expire. It assumes that the
// stream is closed to publishers and that its consumers are paused.
type requiredMessages struct {
	config            jsapi.StreamConfig
	removingConsumers []consumerProgress // empty unless acknowledgements remove messages
	expiryBase        time.Time
	byTimeLeft        map[time.Duration]*SequenceSet // keyed by the time from began until the messages expire
}

type consumerProgress struct {
	settings  jsapi.ConsumerConfig
	delivered uint64 // stream sequence of the last delivery
}

// newMustKeepSet returns an empty record of the messages that the stream must keep, given its temporary
// configuration during the upload. Expiry times are measured from began.
func (w *Writer) newMustKeepSet(began time.Time) *requiredMessages {
	required := &requiredMessages{config: w.finalConfig().With(w.interimSettings()), expiryBase: began, byTimeLeft: map[time.Duration]*SequenceSet{}}

	// If acknowledgements remove messages, note how far each consumer has got, because those messages may be gone.
	if required.config.RemovesConsumed() {
		for _, c := range w.Consumers {
			required.removingConsumers = append(required.removingConsumers,
				consumerProgress{c.settings(), w.plannedStates[c.Name].Delivered.Stream})
		}
	}
	return required
}

// add records that the stream must keep m until it expires, so that a missing m can later be counted as lost. It skips
// messages that may be removed for other reasons: message schedules, and messages that a consumer's acknowledgement may
// have removed.
func (r *requiredMessages) add(m snapshot.Message) {
	mayHaveAcknowledged := func(c consumerProgress) bool {
		return m.Seq <= c.delivered &&
			matchesFilter(c.settings, m.Subject)
	}
	isSchedule := r.config.AllowSchedules && bytes.Contains(m.Header, []byte(scheduleHeader))
	if isSchedule || slices.ContainsFunc(r.removingConsumers, mayHaveAcknowledged) {
		return
	}

	// Group the messages by the time from the start of the upload until they expire, rounded down to expiryStep.
	timeLeft := backuplogin.MaxSession // no upload outlasts its login
	if lifetime, expires := messageLifetime(m, r.config); expires {
		timeLeft = min(timeLeft, time.Unix(0, m.Nanos).Add(lifetime).Sub(r.expiryBase)).Truncate(expiryStep)
	}
	if timeLeft <= 0 {
		return // already expired, or about to
	}

	if r.byTimeLeft[timeLeft] == nil {
		r.byTimeLeft[timeLeft] = &SequenceSet{}
	}
	r.byTimeLeft[timeLeft].Add(m.Seq)
}

// collect adapts add for use as a callback that reads messages.
func (r *requiredMessages) collect(m snapshot.Message) error {
	r.add(m)
	return nil
}

// count returns how many of the messages in [from, to] cannot have expired yet.
func (r *requiredMessages) count(from, to uint64, now time.Time) (count uint64) {
	for timeLeft, set := range r.byTimeLeft {
		if timeLeft > now.Sub(r.expiryBase)+expiryStep {
			count += set.CountIn(from, to)
		}
	}
	return count
}

// countLost returns how many uploaded messages, starting at sequence from, are missing although nothing can have
// removed them. present has the messages that were read back from the stream, and after is the stream's info at the end
// of that read.
func (w *Writer) countLost(present *requiredMessages, from uint64, after jsapi.StreamInfo) uint64 {
	config := w.mustKeep.config

	// A mirror, source or schedule may have added messages that pushed out uploaded ones.
	var replaced uint64
	if added := subOrZero(after.State.LastSeq, w.LastSeq); added > 0 && config.IsSelfDriven() {
		if config.AllowRollup { // one new message can replace all others
			return 0
		}

		// Size limits remove the oldest messages, and a mirror skips to the first message of its origin.
		if config.MaxMsgs > 0 || config.MaxBytes > 0 || config.Mirror != nil {
			from = max(from, after.State.FirstSeq)
		}
		if config.MaxPerSubject > 0 {
			replaced = added // each new message may have replaced one
		}
	}

	// Compare how many unexpired messages the stream must have with how many it has, allowing for the replaced ones.
	return subOrZero(w.mustKeep.count(from, w.LastSeq, after.Now),
		present.count(from, w.LastSeq, after.Now)+replaced)
}
