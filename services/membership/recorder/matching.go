package recorder

import (
	"context"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
	"unibus.internal/bus/stream"
)

// This file reads the history of some topics. Their sequences have gaps, so a reader cannot notice a message that a
// lagging replica has left out. Therefore the stream's leader selects the messages.

// Matching is like Messages, but returns only the messages whose topic matches one of filters. It sets Page.Through, and
// sets Page.ExpiredTo whenever messages of any topic have expired since after.
func (r *Recorder) Matching(
	ctx context.Context, room bus.RoomID, filters []string, after uint64, since time.Time, limit int,
) (Page, error) {
	infoCtx, cancel := context.WithTimeout(ctx, streamTimeout)
	s, err := r.js.Stream(infoCtx, bus.RoomStream(room))
	cancel()
	if err != nil {
		return Page{}, historyUnavailable(room, err)
	}
	info := s.CachedInfo()
	var page Page
	if rec, _, _ := r.cfg.View.State().Room(room); hasUnexplainedGaps(rec, info.State) {
		page, err = r.scanMatching(ctx, room, filters, after, since, limit)
	} else {
		page, err = r.selectMatching(ctx, room, filters, after, since, limit, info.State.LastSeq)
	}
	if err != nil {
		return Page{}, err
	}
	page = r.withoutHidden(room, page, after, since)
	if first := info.State.FirstSeq; since.IsZero() && first > max(after+1, info.Config.FirstSeq) {
		page.ExpiredTo = first - 1
	}
	return page, nil
}

// hasUnexplainedGaps reports whether the leader lacks messages that nobody has deleted. Other replicas may have them.
func hasUnexplainedGaps(room bus.Room, state jetstream.StreamState) bool {
	return !room.Retention.IsSparse() && state.NumDeleted > 0 &&
		state.NumDeleted > len(room.Hidden.Between(state.FirstSeq, state.LastSeq, math.MaxInt))
}

// selectMatching requests the matching messages up to the sequence last from the leader, one at a time. So its cost depends
// on what it returns, and not on the traffic of other topics.
func (r *Recorder) selectMatching(
	ctx context.Context, room bus.RoomID, filters []string, after uint64, since time.Time, limit int, last uint64,
) (Page, error) {
	deadline := r.cfg.Now().Add(streamTimeout / 2) // then a short page is better than none
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	rec, _, _ := r.cfg.View.State().Room(room)
	page := Page{Messages: []bus.StoredMessage{}, Through: last}
	size := 0
	next := make([]*stream.Message, len(filters)) // the next message of each filter, or nil if it has no more
	for isFirst := true; ; isFirst = false {
		var oldest *stream.Message
		for i, filter := range filters {
			if isFirst || (next[i] != nil && next[i].Sequence <= after) {
				query := map[string]any{"next_by_subj": bus.StoreTopic(room, filter), "seq": after + 1}
				if isFirst && !since.IsZero() {
					query = map[string]any{"next_by_subj": bus.StoreTopic(room, filter), "start_time": since}
				}
				var err error
				if next[i], err = r.getFromLeader(ctx, room, query); err != nil {
					return Page{}, historyUnavailable(room, err)
				}
			}
			// Beyond last, a filter that has found nothing may have a message by now.
			m := next[i]
			isInRange := m != nil && m.Sequence <= last
			if isInRange && (oldest == nil || m.Sequence < oldest.Sequence) {
				oldest = m
			}
		}
		if oldest == nil {
			return page, nil
		}
		after = oldest.Sequence
		if rec.Hidden.Has(after) {
			continue
		}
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
}

// scanMatching reads all messages until some match, and so also finds those that only other replicas have, and the lost ones.
func (r *Recorder) scanMatching(
	ctx context.Context, room bus.RoomID, filters []string, after uint64, since time.Time, limit int,
) (Page, error) {
	topics := &bus.TopicPermissions{Subscribe: filters}
	page := Page{Messages: []bus.StoredMessage{}}
	for ; len(page.Messages) == 0; since = (time.Time{}) {
		all, err := r.readPage(ctx, room, after, since, MaxMessages)
		if err != nil {
			return Page{}, err
		}
		page.Lost = append(page.Lost, all.Lost...)
		if len(all.Messages) == 0 {
			return page, nil
		}
		rec, _, _ := r.cfg.View.State().Room(room)
		for _, m := range all.Messages {
			after = m.Seq
			if !topics.MaySubscribe(m.Topic) || rec.Hidden.Has(m.Seq) {
				continue
			}
			page.Messages = append(page.Messages, m)
			if len(page.Messages) == limit {
				break
			}
		}
		page.Through = after
	}
	page.Lost = slices.DeleteFunc(page.Lost, func(g history.Gap) bool { return g.First > page.Through })
	page.hasMore = true
	return page, nil
}

// LatestMatching is like Latest, but returns only the messages whose topic matches one of filters.
func (r *Recorder) LatestMatching(ctx context.Context, room bus.RoomID, filters []string, limit int) (Page, error) {
	last, err := r.lastSequence(ctx, room)
	if err != nil {
		return Page{}, err
	}
	start, err := r.startOfNewestMatching(ctx, room, filters, last, limit)
	if err != nil {
		return Page{}, err
	}
	out := Page{Messages: []bus.StoredMessage{}, Last: last, Through: last}
	for after, size := start, 0; after < last; {
		page, err := r.Matching(ctx, room, filters, after, time.Time{}, MaxMessages)
		if err != nil {
			return Page{}, err
		}
		for _, m := range page.Messages {
			if m.Seq <= last {
				out.Messages = append(out.Messages, m)
				size += len(m.Data)
			}
			for len(out.Messages) > limit || isFullWithoutOldest(out.Messages, size) {
				size -= len(out.Messages[0].Data)
				out.Messages = out.Messages[1:]
			}
		}
		out.Lost = append(out.Lost, page.Lost...)
		if !page.hasMore {
			break
		}
		after = page.Through
	}
	return r.withoutHidden(room, out, start, time.Time{}), nil
}

// isFullWithoutOldest reports whether messages, whose payloads have size bytes, fill a page even without the first.
func isFullWithoutOldest(messages []bus.StoredMessage, size int) bool {
	return len(messages) > 1 && size-len(messages[0].Data) >= maxPageBytes
}

// startOfNewestMatching returns a sequence after which a room has its newest limit matching messages, and few others. It
// searches for the last sequence after which one filter alone has that many, because filters may overlap.
func (r *Recorder) startOfNewestMatching(ctx context.Context, room bus.RoomID, filters []string, last uint64, limit int) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	low := uint64(0)
	for _, filter := range filters {
		for after, high := low, last; low < high; after = high - (high-low)/2 {
			request := map[string]any{"seq": after + 1, "batch": 1, "next_by_subj": bus.StoreTopic(room, filter)}
			first, _, err := r.directGet(ctx, room, request)
			if err != nil {
				return 0, historyUnavailable(room, err)
			}
			count := len(first)
			if count > 0 {
				following, _ := strconv.Atoi(first[0].Header.Get("Nats-Num-Pending")) // absent: none
				count += following
			}
			switch {
			case count < limit:
				high = max(after, 1) - 1
			case count == limit:
				low = after
				high = after
			default:
				low = after
			}
		}
	}
	return low, nil
}
