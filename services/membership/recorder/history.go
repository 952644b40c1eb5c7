package recorder

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

const (
	// MaxMessages limits the number of messages in one page of a history. maxPageBytes limits their
	// payload; the last message may exceed it.
	MaxMessages  = 1000
	maxPageBytes = 1 << 20
)

// Page is a part of the history of a room. No list is nil.
type Page struct {
	Messages []bus.StoredMessage // the oldest first
	Hidden   []uint64            // the deleted messages in the same range
	Lost     []history.Gap       // gaps in that range that no replica has and retention does not explain
	Last     uint64              // only from Latest: the newest sequence, even if that is no longer stored

	// ExpiredTo is the sequence of the room's last message if all its messages are gone and some were in the page's
	// range. Otherwise it is 0. Without it, a reader would notice the gap only when the next message arrived.
	ExpiredTo uint64

	// Through is set only by Matching and LatestMatching. No message up to this sequence is left out of the page.
	Through uint64

	hasMore bool // the page reached a limit, so more messages may follow
}

// Messages returns a page of a room's stored messages with sequences above after. If since is not zero, it returns
// those stored since that time instead. It returns at most limit messages, and fewer if they are large. If there are no
// more messages, the page is empty.
//
// A missing message that is listed in neither Page.Hidden nor Page.Lost has expired. Any replica may respond; if it
// lacks messages that the leader has, Messages reads them from the other replicas. Errors have the code
// bus.Unavailable.
func (r *Recorder) Messages(ctx context.Context, room bus.RoomID, after uint64, since time.Time, limit int) (Page, error) {
	page, err := r.readPage(ctx, room, after, since, limit)
	if err != nil {
		return Page{}, err
	}
	return r.withoutHidden(room, page, after, since), nil
}

// Latest returns up to limit of a room's newest messages, and fewer if they are large. Errors have the code
// bus.Unavailable.
func (r *Recorder) Latest(ctx context.Context, room bus.RoomID, limit int) (Page, error) {
	lastSeq, err := r.lastSequence(ctx, room)
	if err != nil {
		return Page{}, err
	}

	for {
		after, err := r.startOfNewest(ctx, room, lastSeq, limit)
		if err != nil {
			return Page{}, err
		}
		page, err := r.readPage(ctx, room, after, time.Time{}, limit)
		if err != nil {
			return Page{}, err
		}

		count := len(page.Messages)
		hasNewest := count > 0 && page.Messages[count-1].Seq >= lastSeq
		if hasNewest || !page.hasMore || limit == 1 {
			page.Last = lastSeq
			return r.withoutHidden(room, page, after, time.Time{}), nil
		}

		// The page filled up before it reached the newest message, so retry with fewer messages.
		limit = max(1, min(count, limit/2))
	}
}

// StreamCreated returns when a room's stream was created, and the stream's last sequence. Messages older than that time
// were restored from a backup. The time is zero for a stream created before storage format level 8. Errors have the
// code bus.Unavailable.
func (r *Recorder) StreamCreated(ctx context.Context, room bus.RoomID) (created time.Time, last uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	s, err := r.js.Stream(ctx, bus.RoomStream(room))
	if err != nil {
		return time.Time{}, 0, historyUnavailable(room, err)
	}
	return history.Created(s.CachedInfo()), s.CachedInfo().State.LastSeq, nil
}

// withoutHidden removes deleted (hidden) messages from a page and lists them in Page.Hidden. It uses the room's current
// record, so that a message deleted during the read is not reported as a gap.
func (r *Recorder) withoutHidden(room bus.RoomID, page Page, after uint64, since time.Time) Page {
	record, _, _ := r.cfg.View.State().Room(room)
	page.Messages, page.Hidden = filterHidden(record, page.Messages, page.hasMore, after, since)
	if page.Lost == nil { // a Page's lists are never nil
		page.Lost = []history.Gap{}
	}
	return page
}

// filterHidden removes the messages that the room's record marks as deleted (hidden) from page. It returns the
// remaining messages, and the deleted sequence numbers in the range that the page covers.
//
// The page was requested either by sequence number or by time. If since is zero, the range begins at after+1, and
// otherwise at the page's first message. It ends at the page's last message if hasMore is true, and is open-ended
// otherwise.
func filterHidden(
	record bus.Room, page []bus.StoredMessage, hasMore bool, after uint64, since time.Time,
) (messages []bus.StoredMessage, hidden []uint64) {
	first := after + 1
	last := uint64(math.MaxInt64)
	if !since.IsZero() {
		first = last // an empty page covers nothing
		if len(page) > 0 {
			first = page[0].Seq
		}
	}
	if hasMore && len(page) > 0 {
		last = page[len(page)-1].Seq
	}

	// A replica may still have a hidden message.
	page = slices.DeleteFunc(page, func(m bus.StoredMessage) bool { return record.Hidden.Has(m.Seq) })
	return page, record.Hidden.Between(first, last, MaxMessages)
}

// readPage reads up to limit messages from a room's stream, starting after the sequence number after, or at the time
// since if that is set. The page includes messages that are marked as deleted but still stored.
func (r *Recorder) readPage(ctx context.Context, room bus.RoomID, after uint64, since time.Time, limit int) (Page, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()

	type directGetRequest struct {
		Seq       uint64     `json:"seq,omitempty"`
		StartTime *time.Time `json:"start_time,omitempty"`
		Batch     int        `json:"batch"`
		MaxBytes  int        `json:"max_bytes"`
		Next      string     `json:"next_by_subj"`
	}
	req := directGetRequest{Seq: after + 1, Batch: min(limit, MaxMessages), MaxBytes: maxPageBytes, Next: bus.StoreSubscribe(room)}
	if !since.IsZero() {
		req.Seq = 0
		req.StartTime = &since
	}

	msgs, more, err := r.directGet(ctx, room, req)
	if err != nil {
		return Page{}, historyUnavailable(room, err)
	}

	messages := make([]bus.StoredMessage, len(msgs))
	for i, m := range msgs {
		if messages[i], err = r.toStoredMessage(room, m); err != nil {
			return Page{}, err
		}
	}
	return r.fillGaps(ctx, room, req.Seq, req.Batch, Page{Messages: messages, hasMore: more || len(messages) == req.Batch})
}

// errPageFull stops the read once a page is full.
var errPageFull = errors.New("the page is full")

// hasGap reports whether any sequence number from next to last is missing from page without being in hidden, the set of
// deleted messages. page must be in ascending order.
func hasGap(page []bus.StoredMessage, next, last uint64, hidden bus.Sequences) bool {
	for _, m := range page {
		for ; next < m.Seq && next <= last; next++ {
			if !hidden.Has(next) {
				return true
			}
		}
		next = max(next, m.Seq+1)
	}
	for ; next <= last; next++ {
		if !hidden.Has(next) {
			return true
		}
	}
	return false
}

// fillGaps makes sure that a page of a room's history lacks no messages. The page was read from a single replica, which
// may be lagging or damaged. first is the sequence at which the page should begin, or 0 if unknown.
//
// A room drops only its oldest messages, apart from those deleted on purpose. So any other gap, as in 5, 6, 9, is
// suspicious. The range is then read again from all replicas, and what none of them has is reported as lost.
func (r *Recorder) fillGaps(ctx context.Context, room bus.RoomID, first uint64, limit int, page Page) (Page, error) {
	record, _, _ := r.cfg.View.State().Room(room)
	if record.Retention.IsSparse() { // nearly every gap is a replaced value or a finished job
		return page, nil
	}

	messages := page.Messages
	hasMore := page.hasMore
	deleted := record.Hidden
	count := len(messages)
	if count > 0 && first == 0 {
		first = messages[0].Seq
	}

	// Step 1: Messages can be missing in three places: before the page's first message, inside the page, or after its
	// last. The first two show in the page itself. The third matters only if the page isn't full (hasMore is false).
	isContiguous := count == 0 || !hasGap(messages, messages[0].Seq, messages[count-1].Seq, deleted)
	startsLate := count > 0 && hasGap(messages, first, messages[0].Seq, deleted)
	isFullAndGapless := isContiguous && hasMore && count > 0 && !startsLate

	// If first is still 0, the page is empty and was requested by time, so there is no range to check.
	if first == 0 || isFullAndGapless {
		return page, nil
	}

	// Step 2: Ask the stream's leader where the stream begins and ends.
	s, err := r.js.Stream(ctx, bus.RoomStream(room))
	readerCouldSkip := !isContiguous || (first > 1 && startsLate) // a late start doesn't count when reading from the very beginning, where old messages have normally expired
	switch {
	case err != nil && !readerCouldSkip:
		// There is no leader to ask. At worst the page lacks the newest messages, which the reader gets with its next
		// request, so return it.
		return page, nil
	case err != nil: // the reader would never come back for the gap, so fail
		return Page{}, historyUnavailable(room, err)
	}

	// Step 3: Narrow the range to what the stream should still contain. If the page covers that, it is fine.
	state := s.CachedInfo().State
	if count == 0 {
		page.ExpiredTo = expiredTo(s.CachedInfo(), first) // if all the messages have expired, tell the reader how far they went
	}
	last := state.LastSeq
	if hasMore && count > 0 {
		last = messages[count-1].Seq
	}
	first = max(first, state.FirstSeq)
	if state.Msgs == 0 || !hasGap(messages, first, last, deleted) {
		return page, nil
	}

	// Step 4: Read the range again, this time from all replicas. The callback stops the read with errPageFull.
	merged := []bus.StoredMessage{}
	size := 0
	err = replica.ReadRange(ctx, r.cfg.Conn, bus.RoomStream(room), first, last, func(m stream.Message) error {
		stored, err := r.toStoredMessage(room, m)
		if err != nil {
			return err
		}
		merged = append(merged, stored)
		size += len(m.Data)
		if len(merged) == limit || size >= maxPageBytes {
			return errPageFull
		}
		return nil
	})
	if err != nil && !errors.Is(err, errPageFull) {
		return Page{}, historyUnavailable(room, err)
	}
	if !isContiguous && len(merged) > count {
		r.cfg.Log.Warn("a node has lost messages of a room: unibusctl cluster check --deep", "room", room)
	}
	if err != nil { // errPageFull, the only error that gets here
		hasMore = true
		last = merged[len(merged)-1].Seq
	}

	lost, err := r.lostBetween(ctx, room, merged, first, last)
	return Page{Messages: merged, Lost: lost, hasMore: hasMore}, err
}

// expiredTo returns Page.ExpiredTo for an empty page that begins at the sequence first. A stream that was recreated
// empty starts at a high sequence, but nothing has expired in it.
func expiredTo(info *jetstream.StreamInfo, first uint64) uint64 {
	if info.State.Msgs > 0 || info.State.LastSeq < max(first, info.Config.FirstSeq) {
		return 0
	}
	return info.State.LastSeq
}

// lostBetween returns the gaps in the sequence range [first, last] that neither retention nor deletion explains, and
// that are therefore data loss. page must contain every message that any replica stores in that range.
func (r *Recorder) lostBetween(
	ctx context.Context, room bus.RoomID, page []bus.StoredMessage, first, last uint64,
) (lost []history.Gap, err error) {
	if record, _, _ := r.cfg.View.State().Room(room); !hasGap(page, first, last, record.Hidden) {
		return nil, nil
	}

	// Fetch the stream's state and the room's record again, because messages may have expired or been deleted during
	// the read.
	s, err := r.js.Stream(ctx, bus.RoomStream(room))
	if err != nil {
		return nil, historyUnavailable(room, err)
	}
	record, _, _ := r.cfg.View.State().Room(room)
	oldest := s.CachedInfo().State.FirstSeq

	// Examine the gap before each message, and finally the one after the last. Unexplained drops the sequences that
	// have expired (below oldest) or were deleted (Hidden).
	for _, m := range page {
		if m.Seq > first {
			lost = append(lost, history.Unexplained(history.Gap{First: first, Last: m.Seq - 1}, oldest, record.Hidden)...)
		}
		first = m.Seq + 1
	}
	return append(lost, history.Unexplained(history.Gap{First: first, Last: last}, oldest, record.Hidden)...), nil
}

// lastSequence asks the stream leader for the sequence of a room's newest message, even if that message is no longer
// stored. It returns 0 if the room never had a message. Errors have the code bus.Unavailable.
func (r *Recorder) lastSequence(ctx context.Context, room bus.RoomID) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	s, err := r.js.Stream(ctx, bus.RoomStream(room))
	if err != nil {
		return 0, historyUnavailable(room, err)
	}
	return s.CachedInfo().State.LastSeq, nil
}

func historyUnavailable(room bus.RoomID, err error) error {
	return bus.E(bus.Unavailable, "the messages of room %s cannot be read now: %w", room, err).WithHint("unibusctl cluster status")
}

// toStoredMessage converts a message from a room's stream to the form that readers get, without the headers that are
// only for the server.
func (r *Recorder) toStoredMessage(room bus.RoomID, m stream.Message) (bus.StoredMessage, error) {
	subjectRoom, sender, topic, err := r.senders.ParseRoomSubject(m.Subject)
	if err != nil || subjectRoom != room {
		return bus.StoredMessage{}, bus.E(bus.Internal, "the server returned a message that does not belong to room %s: %w", room, err)
	}

	stored := bus.StoredMessage{
		Seq: m.Sequence, Time: m.At.UTC(), Sender: sender, NKey: sender.NKey(), Topic: topic,
		Headers: publicHeaders(m.Header), Data: m.Data,
	}
	if stored.Data == nil {
		stored.Data = []byte{}
	}
	return stored, nil
}
