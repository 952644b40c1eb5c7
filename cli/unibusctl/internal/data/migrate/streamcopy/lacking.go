package streamcopy

import (
	"context"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file judges the messages of an old stream that its copy no longer has. A setting excuses only what it can have removed.

// clockTolerance is by how much the old cluster may be later than unibus in expiring a message.
const clockTolerance = time.Minute

// shortfall is what the counts and the first sequences show of those messages.
type shortfall struct {
	streamPair
	newest *streamio.Message // the last old message before the copy's first, if there is one
}

func (s shortfall) storedSince() uint64 { return s.unibus.State.LastSeq - s.old.State.LastSeq }

// count returns a lower bound for the lacking messages.
func (s shortfall) count() uint64 {
	old, here := s.old.State, s.unibus.State
	mayBeCopied := min(here.Messages, old.LastSeq+1-min(old.LastSeq+1, here.FirstSeq))
	lacking := old.Messages - min(old.Messages, mayBeCopied)
	if s.newest != nil {
		return max(lacking, 1)
	}
	return lacking
}

// isWhole reports whether the counts prove that the copy has all old messages.
func (s shortfall) isWhole() bool {
	return s.old.State.Messages == 0 || (s.count() == 0 && s.unibus.State.Messages >= s.old.State.Messages+s.storedSince())
}

// explain returns what can have removed the lacking messages, or "".
func (s shortfall) explain() string {
	config, state := s.unibus.Config, s.unibus.State
	switch {
	case config.RemovesConsumed() && s.mayBeConsumed():
		return "its consumers"
	case config.MaxPerSubject > 0 && s.storedSince() >= s.count(), config.AllowRollup && s.storedSince() > 0:
		return "newer messages of the same subjects"
	case s.newest == nil:
		return ""
	case s.newest.IsExpired(config, s.unibus.Now.Add(clockTolerance)):
		return "their age"
	case config.MaxMsgs > 0 && int64(state.Messages) >= config.MaxMsgs:
		return "max_msgs"
	case config.MaxBytes > 0 && state.Bytes+s.newest.StoredBytes() > config.MaxBytes:
		return "max_bytes"
	}
	return ""
}

// mayBeConsumed reports whether the consumers in unibus have had enough deliveries. A purge moves their positions, but is no delivery.
func (s shortfall) mayBeConsumed() bool {
	var deliveries uint64
	for _, here := range s.unibus.consumers {
		if here.Delivered.Stream == 0 { // it has had nothing, although its copy may count one delivery
			continue
		}
		old, _ := s.old.consumer(here.Name)
		deliveries += here.Delivered.Consumer - min(here.Delivered.Consumer, old.AckFloor.Consumer)
	}
	return deliveries >= s.count() || s.unibus.hasTransientConsumers
}

func (s Sides) compareMessages(ctx context.Context, c *Comparison, p streamPair) (err error) {
	short := shortfall{streamPair: p}
	if short.newest, err = s.findOldBefore(ctx, p.old, p.unibus.State.FirstSeq); err != nil {
		return s.wrapOldError(ctx, err)
	}
	lacking := term.Pluralize(short.count(), "message")
	switch cause := short.explain(); {
	case short.isWhole():
	case short.count() == 0:
		c.addNote("it has both stored and removed messages in unibus, so the counts do not show which are gone")
	case cause != "":
		c.addNote("unibus no longer has at least %s of the old cluster, which %s can explain", lacking, cause)
	default:
		c.addProblem("it has %s in the old cluster, and unibus lacks at least %d of them, which no limit or consumer explains",
			term.Pluralize(p.old.State.Messages, "message"), short.count())
	}
	return nil
}

// findOldBefore returns the last message of an old stream before a sequence, or nil. The servers can only search forwards.
func (s Sides) findOldBefore(ctx context.Context, old *streamInfo, end uint64) (last *streamio.Message, err error) {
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
