package client

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
)

// GapReason explains why a range of messages in a durable room can't be delivered.
type GapReason string

// The possible values of Gap.Reason. A deleted message is not reported as a gap. Neither is a message that a newer one
// has replaced in a state room, a finished job that a job room has removed, or a number that a restore has skipped.
const (
	// GapExpired means that the room no longer stores the messages, usually because of its retention.
	GapExpired GapReason = "expired"
	// GapLost means that the cluster has lost the messages: neither retention nor a deletion explains
	// the gap.
	GapLost GapReason = "lost"
	// GapUndecryptable means that the messages are invalid or replayed, or were not encrypted for this
	// user.
	GapUndecryptable GapReason = "undecryptable"
)

// Gap is a range of messages in a durable room that cannot be delivered to a reader.
type Gap struct {
	Room        bus.RoomID
	First, Last uint64 // sequence numbers, both included
	Reason      GapReason
}

// Err returns the gap as a *bus.Error whose hint suggests a command to run. The code is bus.Invalid for
// GapUndecryptable, and bus.NotFound otherwise.
func (g Gap) Err() error {
	subject := fmt.Sprintf("messages %d to %d of room %s are", g.First, g.Last, g.Room)
	if g.First == g.Last {
		subject = fmt.Sprintf("message %d of room %s is", g.First, g.Room)
	}

	switch g.Reason {
	case GapLost:
		return bus.E(bus.NotFound, "%s lost: neither retention nor a deletion explains the gap", subject).
			WithHint("an admin runs: unibusctl --direct cluster check --deep")
	case GapUndecryptable:
		return bus.E(bus.Invalid, "%s skipped: decryption has failed", subject).WithHint("unibusctl room check %s", g.Room)
	default:
		return bus.E(bus.NotFound, "%s no longer stored", subject).WithHint("unibusctl room show %s", g.Room)
	}
}

// seqRange is a range of sequence numbers, both included.
type seqRange struct{ First, Last uint64 }

// splitGaps explains why the sequence numbers from first to last (inclusive) are missing from p. It divides them into
// ranges of expired and of lost messages, and leaves out deleted messages and skipped numbers.
func (p messagePage) splitGaps(room bus.RoomID, first, last uint64) (gaps []Gap) {
	skipped := p.skippedSet()
	for first <= last {
		if skipped.Has(first) {
			first = skipped.NextOutside(first)
			continue
		}

		// Skip deleted messages, which p.Hidden lists.
		nextDeleted, isDeleted := slices.BinarySearch(p.Hidden, first)
		if isDeleted {
			first++
			continue
		}

		// The gap ends before the next deleted message or skipped number, or where the reason changes between expired and lost.
		gap := Gap{room, first, last, GapExpired}
		if nextDeleted < len(p.Hidden) {
			gap.Last = min(last, p.Hidden[nextDeleted]-1)
		}
		for _, r := range p.Skipped {
			if r.First > first {
				gap.Last = min(gap.Last, r.First-1)
			}
		}
		for _, lost := range p.Lost {
			switch {
			case lost.First > first: // a lost range begins later
				gap.Last = min(gap.Last, lost.First-1)
			case lost.Last >= first: // the gap begins inside a lost range
				gap.Last = min(gap.Last, lost.Last)
				gap.Reason = GapLost
			}
		}

		gaps = append(gaps, gap)
		first = gap.Last + 1
	}
	return gaps
}

// gapsForQuery explains the sequence numbers that are missing from p, the response to q. It returns the ranges of
// messages that have expired, followed by those that were lost.
//
// For example, if q asks for the messages after 10 and the page begins at 15, then 11 to 14 have expired, unless the
// server lists them as lost or deleted.
func (p messagePage) gapsForQuery(room bus.RoomID, q MessageQuery) (gaps []Gap) {
	// Find the expired range, which starts after q.After. There is none in a state room, where absent messages were
	// replaced, or for a query that doesn't start at a sequence number.
	if !p.State && !q.Newest && q.Since.IsZero() {
		// The range ends just before the page's first message. That tells nothing if the page is empty, or is filtered
		// by topic. Then only ExpiredTo is certain: it is the last sequence of a room that is now empty, and otherwise
		// 0.
		lastExpired := p.ExpiredTo
		if len(p.Messages) > 0 && !p.Filtered {
			lastExpired = p.Messages[0].Seq - 1
		}

		// splitGaps cuts the range into expired and lost parts. Keep only the expired ones, or the loop below would add
		// the lost ones a second time.
		gaps = slices.DeleteFunc(p.splitGaps(room, q.After+1, lastExpired), func(g Gap) bool { return g.Reason == GapLost })
	}

	// The server lists all lost ranges, including those in the middle of the page.
	for _, lost := range p.Lost {
		gaps = append(gaps, Gap{room, lost.First, lost.Last, GapLost})
	}
	return gaps
}

// HistoryPage is like History, but also returns the gaps in the page: the ranges of expired and of lost messages. It
// does not call DialConfig.OnMissed for lost messages. The expired messages are those between q.After and the first
// message of the page, or the end of the room if the room is empty. A query by Since or Newest reports no expired
// messages.
func (r *Room) HistoryPage(ctx context.Context, q MessageQuery) (messages []Message, gaps []Gap, err error) {
	// In an encrypted room, read all topics. Only a sender's complete sequence shows whether the servers are
	// withholding a message.
	if r.encrypted {
		q.Topic = ""
	}

	for undecryptable := 0; ; {
		page, err := r.conn.cfg.API.fetchMessages(ctx, r.id, q)
		if err != nil {
			return nil, nil, err
		}
		if messages, err = r.decryptPage(ctx, page); err != nil {
			return nil, nil, err
		}
		undecryptable += len(page.Messages) - len(messages)

		for _, g := range page.gapsForQuery(r.id, q) {
			if !slices.Contains(gaps, g) { // a gap at the end of the room is repeated in the next page
				gaps = append(gaps, g)
			}
		}

		if len(messages) > 0 || len(page.Messages) == 0 || q.Newest {
			if undecryptable > 0 {
				r.conn.reportMissed(r.id, errUndecryptable(r.id, uint64(undecryptable)))
			}
			return messages, gaps, nil
		}

		// No message in this page could be decrypted. Read on, because an empty result would mean that there are no
		// more.
		q = MessageQuery{After: page.Messages[len(page.Messages)-1].Seq, Limit: q.Limit}
	}
}

// reportGap reports messages that the room no longer stores, before any later message is delivered. It calls the
// subscription's OnLost and OnGap callbacks, if set. Without OnGap, it falls back to DialConfig.OnMissed, unless OnLost
// was called and the messages have merely expired.
func (r *RoomSubscription) reportGap(ctx context.Context, g Gap) {
	r.runInOrder(ctx, func() {
		if r.opts.OnLost != nil {
			r.opts.OnLost(g.First, g.Last)
		}
		switch {
		case r.opts.OnGap != nil:
			r.opts.OnGap(g)
		case r.opts.OnLost == nil || g.Reason == GapLost:
			r.inner.mu.Lock()
			defer r.inner.mu.Unlock()
			r.inner.reportMissed(g.Err())
		}
	})
}
