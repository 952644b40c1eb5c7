package streamcopy

import (
	"context"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// This file decides whether it is a problem that a copy no longer has some of the old stream's messages. A stream
// setting explains only those messages that it can have removed.

// clockTolerance is how much later than unibus the old cluster may expire a message.
const clockTolerance = time.Minute

// missingMessages estimates, from message counts and first sequences, which of an old stream's messages its copy no
// longer has.
type missingMessages struct {
	streamPair
	newestMissing *streamio.Message // the last old message before the copy's first, if there is one
}

func (m missingMessages) storedSinceCopy() uint64 {
	return m.unibus.State.LastSeq - m.old.State.LastSeq
}

// minCount returns a lower bound for the number of old messages that the copy no longer has.
func (m missingMessages) minCount() uint64 {
	oldState, unibusState := m.old.State, m.unibus.State

	// The copy can have no more old messages than it has messages in all, or than there are sequences from its first to
	// the old stream's last. The subtractions use min to stop at zero.
	maxStillPresent := min(unibusState.Messages, oldState.LastSeq+1-min(oldState.LastSeq+1, unibusState.FirstSeq))
	missing := oldState.Messages - min(oldState.Messages, maxStillPresent)
	if m.newestMissing != nil { // an old message before the copy's first is known to be missing
		return max(missing, 1)
	}
	return missing
}

// isCopyComplete reports whether the counts prove that the copy has all old messages.
func (m missingMessages) isCopyComplete() bool {
	return m.old.State.Messages == 0 || (m.minCount() == 0 && m.unibus.State.Messages >= m.old.State.Messages+m.storedSinceCopy())
}

// likelyCause names the setting or activity that can explain why the copy no longer has some of the old stream's
// messages. It returns "" if nothing explains it.
func (m missingMessages) likelyCause() string {
	config, state := m.unibus.Config, m.unibus.State
	switch {
	case config.RemovesConsumed() && m.mayBeConsumed():
		return "its consumers"
	case config.MaxPerSubject > 0 && m.storedSinceCopy() >= m.minCount(), config.AllowRollup && m.storedSinceCopy() > 0: // a new message can replace one old one, or with a rollup any number
		return "newer messages of the same subjects"
	case m.newestMissing == nil: // the remaining causes remove only the oldest messages
		return ""
	case m.newestMissing.IsExpired(config, m.unibus.Now.Add(clockTolerance)):
		return "their age"
	case config.MaxMsgs > 0 && int64(state.Messages) >= config.MaxMsgs:
		return "max_msgs"
	case config.MaxBytes > 0 && state.Bytes+m.newestMissing.StoredBytes() > config.MaxBytes: // the newest missing message would not fit
		return "max_bytes"
	}
	return ""
}

// mayBeConsumed reports whether the consumers in unibus have had enough deliveries since the copy to account for the
// missing messages. It counts deliveries instead of positions, because a purge moves the positions too.
func (m missingMessages) mayBeConsumed() bool {
	var deliveries uint64
	for _, copied := range m.unibus.consumers {
		// This consumer has received nothing, although its delivery count may be 1 as a side effect of the copy.
		if copied.Delivered.Stream == 0 {
			continue
		}
		old, _ := m.old.consumer(copied.Name)
		deliveries += copied.Delivered.Consumer - min(copied.Delivered.Consumer, old.AckFloor.Consumer) // deliveries beyond what had been acknowledged in the old cluster
	}

	// The deliveries to transient consumers are unknown, so they may explain any number.
	return deliveries >= m.minCount() || m.unibus.hasTransientConsumers
}

// compareMessages checks whether the copy still has all of the old stream's messages. It adds a note to c if the copy's
// limits or consumers can explain the missing ones, and a problem if not.
func (s Sides) compareMessages(ctx context.Context, c *Comparison, p streamPair) (err error) {
	missing := missingMessages{streamPair: p}

	// The old stream's messages before the copy's first one are certainly missing from the copy. Find the newest of
	// them.
	if missing.newestMissing, err = s.findLastOldMessageBefore(ctx, p.old, p.unibus.State.FirstSeq); err != nil {
		return s.wrapOldError(ctx, err)
	}

	countText := wording.Pluralize(missing.minCount(), "message")
	switch cause := missing.likelyCause(); {
	case missing.isCopyComplete(): // nothing to report
	case missing.minCount() == 0:
		c.addNote("it has both stored and removed messages in unibus, so the counts do not show which are gone")
	case cause != "":
		c.addNote("unibus no longer has at least %s of the old cluster, which %s can explain", countText, cause)
	default:
		c.addProblem("it has %s in the old cluster, and unibus lacks at least %d of them, which no limit or consumer explains",
			wording.Pluralize(p.old.State.Messages, "message"), missing.minCount())
	}
	return nil
}

// findLastOldMessageBefore returns the old stream's last message with a sequence below end, or nil if there is none. It
// uses a binary search, because the servers can only find the next message at or after a sequence.
func (s Sides) findLastOldMessageBefore(ctx context.Context, old *streamInfo, end uint64) (last *streamio.Message, err error) {
	for from, to := max(old.State.FirstSeq, 1), min(end, old.State.LastSeq+1); from < to; {
		middle := from + (to-from)/2
		m, isFound, err := s.Old.NextMessage(ctx, old.name(), middle)
		switch {
		case err != nil:
			return nil, err
		case isFound && m.Seq < end:
			last = &m
			from = max(m.Seq, middle) + 1
		default:
			to = middle
		}
	}
	return last, nil
}
