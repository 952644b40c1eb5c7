package recorder

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
)

// This file reads the history of some topics. Their sequences have gaps, so a reader cannot notice a message that a
// lagging replica has left out. Therefore the stream's leader selects the messages.

// Matching returns a page of up to limit stored messages whose topic matches one of filters. The page starts after the
// sequence number after, or at the time since if that is set. It sets Page.Through, and sets Page.ExpiredTo if messages
// of any topic have expired beyond after.
func (r *Recorder) Matching(
	ctx context.Context, room bus.RoomID, filters []string, after uint64, since time.Time, limit int,
) (Page, error) {
	info, err := r.streamInfo(ctx, room)
	if err != nil {
		return Page{}, err
	}
	skipped := stream.Skipped(info.Config)

	// Normally the leader selects the messages. If it has lost some, scan the history instead, which also reads the
	// other replicas.
	var page Page
	if record, _, _ := r.cfg.View.State().Room(room); hasUnexplainedGaps(record, info.State, skipped) {
		page, err = r.scanMatching(ctx, room, filters, after, since, limit)
	} else {
		page, err = r.selectMatchingOnLeader(ctx, room, filters, after, since, limit, info.State.LastSeq)
	}
	if err != nil {
		return Page{}, err
	}

	page = r.withoutHidden(room, page, after, since)
	page.Skipped = skipped

	// Report messages that expired before the reader got them.
	if oldest := info.State.FirstSeq; since.IsZero() && oldest > 0 {
		page.ExpiredTo = lastUsed(skipped, after+1, oldest-1)
	}
	return page, nil
}

// hasUnexplainedGaps reports whether the leader lacks messages that nobody has deleted. Other replicas may have them.
func hasUnexplainedGaps(room bus.Room, state jetstream.StreamState, skipped bus.Sequences) bool {
	return !room.Retention.IsSparse() && state.NumDeleted > 0 &&
		state.Msgs < room.Hidden.Union(skipped).CountOutside(state.FirstSeq, state.LastSeq)
}

// selectMatchingOnLeader returns a page of the messages that match filters, starting after the sequence number after
// (or at since, if set) and ending at last. It requests them from the stream's leader one at a time, so its cost
// doesn't depend on the traffic of other topics.
//
// It merges the filters' messages like sorted lists. For example, if two filters' next matches are 7 and 12, it takes
// 7, fetches the first filter's next match, and compares again.
func (r *Recorder) selectMatchingOnLeader(
	ctx context.Context, room bus.RoomID, filters []string, after uint64, since time.Time, limit int, last uint64,
) (Page, error) {
	deadline := r.cfg.Now().Add(streamTimeout / 2) // after this, return a partial page instead of timing out
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()

	record, _, _ := r.cfg.View.State().Room(room)
	page := Page{Messages: []bus.StoredMessage{}, Through: last}
	size := 0

	// nextMatch has the next message of each filter, or nil if it has no more.
	nextMatch := make([]*stream.Message, len(filters))
	for i, filter := range filters {
		var err error
		nextMatch[i], err = r.firstMatchOnLeader(ctx, room, filter, after, since)
		if err != nil {
			return Page{}, historyUnavailable(room, err)
		}
	}

	// Each round takes one message, and moves after up to it.
	for {
		// Ignore messages beyond last, which arrived during this call. A filter that has run out isn't asked again,
		// so we could miss its new messages while returning those of another.
		oldest := oldestUpTo(nextMatch, last)
		if oldest == nil {
			return page, nil
		}
		after = oldest.Sequence

		if isDeleted := record.Hidden.Has(after); !isDeleted {
			m, err := r.toStoredMessage(room, *oldest)
			if err != nil {
				return Page{}, err
			}
			page.Messages = append(page.Messages, m)
			size += len(m.Data)
			if len(page.Messages) >= limit || size >= maxPageBytes || r.cfg.Now().After(deadline) {
				page.Through = after
				page.hasMore = true
				return page, nil
			}
		}

		// Advance the filters whose match this round has taken.
		for i, filter := range filters {
			if nextMatch[i] == nil || nextMatch[i].Sequence > after {
				continue
			}
			var err error
			nextMatch[i], err = r.firstMatchOnLeader(ctx, room, filter, after, time.Time{})
			if err != nil {
				return Page{}, historyUnavailable(room, err)
			}
		}
	}
}

// firstMatchOnLeader returns the first message that matches filter after the sequence number after, or from the time
// since if that is set. It returns nil if there is none.
func (r *Recorder) firstMatchOnLeader(ctx context.Context, room bus.RoomID, filter string, after uint64, since time.Time) (*stream.Message, error) {
	subject := protocol.StoreTopic(room, filter)
	if since.IsZero() {
		return r.getFromLeader(ctx, room, map[string]any{"next_by_subj": subject, "seq": after + 1})
	}
	return r.getFromLeader(ctx, room, map[string]any{"next_by_subj": subject, "start_time": since})
}

// oldestUpTo returns the message with the lowest sequence number, or nil if none is at most last. It skips nil entries.
func oldestUpTo(messages []*stream.Message, last uint64) (oldest *stream.Message) {
	for _, m := range messages {
		isInRange := m != nil && m.Sequence <= last
		if isInRange && (oldest == nil || m.Sequence < oldest.Sequence) {
			oldest = m
		}
	}
	return oldest
}

// scanMatching returns a page of the messages that match filters, by reading the room's whole history page by page
// until some match. This also finds messages that the leader lacks, and reports those that are lost.
func (r *Recorder) scanMatching(
	ctx context.Context, room bus.RoomID, filters []string, after uint64, since time.Time, limit int,
) (Page, error) {
	topics := &bus.TopicPermissions{Subscribe: filters} // only used to match topics against the filters
	page := Page{Messages: []bus.StoredMessage{}}
	for ; len(page.Messages) == 0; since = (time.Time{}) { // since applies only to the first read
		unfiltered, err := r.readPage(ctx, room, after, since, MaxMessages)
		if err != nil {
			return Page{}, err
		}
		page.Lost = append(page.Lost, unfiltered.Lost...)
		if len(unfiltered.Messages) == 0 {
			return page, nil
		}

		record, _, _ := r.cfg.View.State().Room(room)
		for _, m := range unfiltered.Messages {
			after = m.Seq
			if !topics.MaySubscribe(m.Topic) || record.Hidden.Has(m.Seq) {
				continue
			}
			page.Messages = append(page.Messages, m)
			if len(page.Messages) == limit {
				break
			}
		}
		page.Through = after // the page covers the history up to this sequence
	}

	// Drop the gaps that lie beyond the end of this page.
	page.Lost = slices.DeleteFunc(page.Lost, func(g history.Gap) bool { return g.First > page.Through })
	page.hasMore = true
	return page, nil
}

// LatestMatching returns up to limit of a room's newest messages whose topic matches one of filters, and fewer if they
// are large.
//
// A stream can only be read forwards. So it finds a point that is far enough back, reads from there to the end, and
// keeps only the newest messages.
func (r *Recorder) LatestMatching(ctx context.Context, room bus.RoomID, filters []string, limit int) (Page, error) {
	info, err := r.streamInfo(ctx, room)
	if err != nil {
		return Page{}, err
	}
	last := info.State.LastSeq
	start, err := r.startOfNewestMatching(ctx, room, filters, last, limit)
	if err != nil {
		return Page{}, err
	}

	// Read forward from start, dropping the oldest messages whenever the result exceeds a page.
	result := Page{Messages: []bus.StoredMessage{}, Last: last, Through: last, Skipped: stream.Skipped(info.Config)}
	for after, resultBytes := start, 0; after < last; {
		page, err := r.Matching(ctx, room, filters, after, time.Time{}, MaxMessages)
		if err != nil {
			return Page{}, err
		}
		for _, m := range page.Messages {
			if m.Seq <= last {
				result.Messages = append(result.Messages, m)
				resultBytes += len(m.Data)
			}

			// Drop the oldest while there are too many, or while the rest would fill a page (maxPageBytes) by
			// themselves.
			for len(result.Messages) > limit || canSpareOldest(result.Messages, resultBytes) {
				resultBytes -= len(result.Messages[0].Data)
				result.Messages = result.Messages[1:]
			}
		}
		result.Lost = append(result.Lost, page.Lost...)
		if !page.hasMore {
			break
		}
		after = page.Through
	}

	// Some messages may have been deleted while we were reading. Remove those, and list the deletions for the page as a
	// whole.
	return r.withoutHidden(room, result, start, time.Time{}), nil
}

// canSpareOldest reports whether messages, whose payloads have size bytes, fill a page even without the first.
func canSpareOldest(messages []bus.StoredMessage, size int) bool {
	return len(messages) > 1 && size-len(messages[0].Data) >= maxPageBytes
}

// startOfNewestMatching returns a sequence number after which to read to get a room's newest limit messages that match
// filters. The read may include some older matches too. last is the room's newest sequence number.
//
// For example, if the matches are 3, 20, 41 and 57, and limit is 2, then anything from 20 to 40 is a perfect answer.
func (r *Recorder) startOfNewestMatching(ctx context.Context, room bus.RoomID, filters []string, last uint64, limit int) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()

	// Filters may overlap, so their counts can't be added up. Instead, find for each filter the latest position that is
	// still followed by limit matches. The latest of those is good for all filters together, so start only ever moves
	// forward.
	start := uint64(0)
	for _, filter := range filters {
		// Binary search between start and maxStart. The first probe is start itself, which ends the search at once if
		// this filter can't improve on it. Each later probe is the midpoint, rounded up.
		for probe, maxStart := start, last; start < maxStart; probe = maxStart - (maxStart-start)/2 {
			// Count the matches after probe: fetch the first, whose header tells how many more follow it.
			request := map[string]any{"seq": probe + 1, "batch": 1, "next_by_subj": protocol.StoreTopic(room, filter)}
			firstMatch, _, err := r.directGet(ctx, room, request)
			if err != nil {
				return 0, historyUnavailable(room, err)
			}
			count := len(firstMatch)
			if count > 0 {
				following, _ := strconv.Atoi(firstMatch[0].Header.Get("Nats-Num-Pending")) // 0 if the header is absent
				count += following
			}

			switch {
			case count < limit: // too few, so the position is before probe
				maxStart = max(probe, 1) - 1 // probe-1, but not below 0
			case count == limit: // exactly right, so end the search
				start = probe
				maxStart = probe
			default: // more than enough, so try later positions
				start = probe
			}
		}
	}
	return start, nil
}
