package streamcopy

import (
	"context"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/wording"
)

// This file decides whether it is a problem that a copy no longer has some of the old stream's messages. A stream
// setting explains only those messages that it can have removed.

// clockTolerance is how much later than unibus the old cluster may expire a message.
const clockTolerance = time.Minute

// missingMessages estimates, from message counts and first sequences, which of an old stream's messages its copy no
// longer has.
type missingMessages struct {
	streamPair
	lastBeforeCopyStart *snapshot.Message // the last old message before the copy's first, if there is one
}

func (m missingMessages) storedSinceCopy() uint64 {
	return m.unibus.State.LastSeq - m.old.State.LastSeq
}

// minCount returns a lower bound for how many of the old stream's messages its copy in unibus no longer has.
//
// For example, the old stream has 100 messages and ends at sequence 100, and the copy now starts at 31. At most 70 old
// messages (31 to 100) can still be there, so at least 30 are missing.
func (m missingMessages) minCount() uint64 {
	oldState, copyState := m.old.State, m.unibus.State

	// The copy has at most the old messages from its own FirstSeq to the old LastSeq, and no more than its total. Here,
	// x-min(x, y) is x-y, or 0 if that would be negative.
	maxStillPresent := min(copyState.Messages, oldState.LastSeq+1-min(oldState.LastSeq+1, copyState.FirstSeq))
	missing := oldState.Messages - min(oldState.Messages, maxStillPresent)

	if m.lastBeforeCopyStart != nil { // an old message before the copy's first is known to be missing
		return max(missing, 1)
	}
	return missing
}

// isCopyComplete reports whether the counts prove that the copy has all old messages.
func (m missingMessages) isCopyComplete() bool {
	return m.old.State.Messages == 0 || (m.minCount() == 0 && m.unibus.State.Messages >= m.old.State.Messages+m.storedSinceCopy())
}

// likelyCause explains why a migrated stream's copy in unibus (m.unibus) no longer has some of the old stream's
// messages. It returns the setting or activity that can have removed them, or "" if there is none.
func (m missingMessages) likelyCause() string {
	copyConfig, copyState := m.unibus.Config, m.unibus.State
	switch {
	case copyConfig.RemovesConsumed() && m.mayBeConsumed(): // work-queue or interest retention
		return "its consumers"
	case copyConfig.MaxPerSubject > 0 && m.storedSinceCopy() >= m.minCount(), copyConfig.AllowRollup && m.storedSinceCopy() > 0:
		// There are two ways. With a limit per subject, each new message can replace one old one, so there must be
		// enough new ones. With rollups, a single new message can replace any number.
		return "newer messages of the same subjects"
	case m.lastBeforeCopyStart == nil:
		// No message is missing from the front of the stream. That rules out the limits below, which remove the oldest
		// first.
		return ""
	case streamio.IsExpired(*m.lastBeforeCopyStart, copyConfig, m.unibus.Now.Add(clockTolerance)):
		return "their age"
	case copyConfig.MaxMsgs > 0 && int64(copyState.Messages) >= copyConfig.MaxMsgs:
		return "max_msgs"
	case copyConfig.MaxBytes > 0 && int64(copyState.Bytes)+m.lastBeforeCopyStart.StoredBytes() > copyConfig.MaxBytes: // even the newest of the removed messages wouldn't fit back in
		return "max_bytes"
	}
	return ""
}

// mayBeConsumed reports whether consumers can have used up the messages that a migrated stream no longer has. That
// requires at least as many deliveries since the migration as there are missing messages.
//
// A consumer's delivery count (Delivered.Consumer) carries over from the old cluster. If it had acknowledged 40
// deliveries there, and its count is now 55, it has had up to 15 since. Stream sequences wouldn't do for this, because
// a purge advances them too.
func (m missingMessages) mayBeConsumed() bool {
	var deliveries uint64
	for _, consumer := range m.unibus.consumers {
		// Skip a consumer that has never received a message. The migration may have set its count to 1, only so that
		// nats-server doesn't take its state for empty.
		if consumer.Delivered.Stream == 0 {
			continue
		}
		old, _ := m.old.consumer(consumer.Name)
		deliveries += consumer.Delivered.Consumer - min(consumer.Delivered.Consumer, old.AckFloor.Consumer) // min stops the difference at zero
	}

	// Transient (ephemeral) consumers aren't listed, so they may have had any number of deliveries.
	return deliveries >= m.minCount() || m.unibus.hasTransientConsumers
}

// compareMessages checks whether the copy still has all of the old stream's messages. It adds a note to c if the copy's
// limits or consumers can explain the missing ones, and a problem if not.
func (s Sides) compareMessages(ctx context.Context, c *Comparison, p streamPair) (err error) {
	missing := missingMessages{streamPair: p}

	// The old stream's messages before the copy's first one are certainly missing from the copy. Find the newest of
	// them.
	if missing.lastBeforeCopyStart, err = s.findLastOldMessageBefore(ctx, p.old, p.unibus.State.FirstSeq); err != nil {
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
func (s Sides) findLastOldMessageBefore(ctx context.Context, old *streamInfo, end uint64) (last *snapshot.Message, err error) {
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
