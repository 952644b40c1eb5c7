package recorder

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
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

	// Skipped lists the numbers that restores have skipped. It may be empty if none of them is in the page's range,
	// except in a page of the newest messages.
	Skipped bus.Sequences
	// OnlySkips is true if the page's range includes skipped numbers, and no messages that have expired or are lost.
	// Only Messages sets it.
	OnlySkips bool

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
// A missing message that isn't listed in Page.Hidden, Page.Lost or Page.Skipped has expired. Any replica may respond; if
// it lacks messages that the leader has, Messages reads them from the other replicas. Errors have the code
// bus.Unavailable.
func (r *Recorder) Messages(ctx context.Context, room bus.RoomID, after uint64, since time.Time, limit int) (Page, error) {
	page, err := r.readPage(ctx, room, after, since, limit)
	if err != nil {
		return Page{}, err
	}
	if since.IsZero() {
		record, _, _ := r.cfg.View.State().Room(room)
		page.OnlySkips = onlySkips(page, after+1, record.Hidden)
	}
	return r.withoutHidden(room, page, after, since), nil
}

// onlySkips returns Page.OnlySkips for a page that begins at the sequence first.
func onlySkips(page Page, first uint64, hidden bus.Sequences) bool {
	if page.Skipped == "" || len(page.Messages) == 0 || len(page.Lost) > 0 {
		return false
	}
	last := page.Messages[len(page.Messages)-1].Seq
	return hasGap(page.Messages, first, last, hidden) && !hasGap(page.Messages, first, last, hidden.Union(page.Skipped))
}

// Latest returns up to limit of a room's newest messages, and fewer if they are large. Errors have the code
// bus.Unavailable.
func (r *Recorder) Latest(ctx context.Context, room bus.RoomID, limit int) (Page, error) {
	info, err := r.streamInfo(ctx, room)
	if err != nil {
		return Page{}, err
	}
	lastSeq, skipped := info.State.LastSeq, stream.Skipped(info.Config)

	for {
		after, err := r.startOfNewest(ctx, room, lastSeq, skipped, limit)
		if err != nil {
			return Page{}, err
		}
		page, err := r.readPage(ctx, room, after, time.Time{}, limit)
		if err != nil {
			return Page{}, err
		}

		count := len(page.Messages)
		hasNewest := count > 0 && page.Messages[count-1].Seq >= skipped.StepBack(lastSeq, 0)
		if hasNewest || !page.hasMore || limit == 1 {
			page.Last = lastSeq
			page.Skipped = skipped
			return r.withoutHidden(room, page, after, time.Time{}), nil
		}

		// The page filled up before it reached the newest message, so retry with fewer messages.
		limit = max(1, min(count, limit/2))
	}
}

// MayReuseSince returns the result of history.MayReuseSince for a room, and the last sequence of its stream. Errors have
// the code bus.Unavailable.
func (r *Recorder) MayReuseSince(ctx context.Context, room bus.RoomID) (since time.Time, last uint64, err error) {
	info, err := r.streamInfo(ctx, room)
	if err != nil {
		return time.Time{}, 0, err
	}
	return history.MayReuseSince(info), info.State.LastSeq, nil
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
	req := directGetRequest{Seq: after + 1, Batch: min(limit, MaxMessages), MaxBytes: maxPageBytes, Next: protocol.StoreSubscribe(room)}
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

// hasGap reports whether any sequence number from next to last is missing from page without being in explained.
// page must be in ascending order.
func hasGap(page []bus.StoredMessage, next, last uint64, explained bus.Sequences) bool {
	for _, m := range page {
		if next < m.Seq && explained.NextOutside(next) <= min(m.Seq-1, last) {
			return true
		}
		next = max(next, m.Seq+1)
	}
	return explained.NextOutside(next) <= last
}

// minSkip is less than the number of sequences that any restore skips: one for each microsecond since the room's last
// message.
const minSkip = 1 << 16

// addSkipped sets Skipped in a page of a state room or job room that should begin at the sequence first. Gaps are normal
// in such a room, so it asks the leader only if the page starts very late. Without a leader, the reader still gets its
// messages, and only misses the notice of a restore.
func (r *Recorder) addSkipped(ctx context.Context, room bus.RoomID, first uint64, page Page) Page {
	if first <= 1 || len(page.Messages) == 0 || page.Messages[0].Seq < first+minSkip {
		return page
	}
	if info, err := r.streamInfo(ctx, room); err == nil {
		page.Skipped = stream.Skipped(info.Config)
	}
	return page
}

// fillGaps makes sure that a page of a room's history lacks no messages. The page was read from a single replica, which
// may be lagging or damaged. first is the sequence at which the page should begin, or 0 if unknown.
//
// A room drops only its oldest messages, apart from those deleted on purpose. So any other gap, as in 5, 6, 9, is
// suspicious, unless a restore has skipped those numbers. The range is then read again from all replicas, and what none
// of them has is reported as lost.
func (r *Recorder) fillGaps(ctx context.Context, room bus.RoomID, first uint64, limit int, page Page) (Page, error) {
	record, _, _ := r.cfg.View.State().Room(room)
	if record.Retention.IsSparse() { // nearly every gap is a replaced value or a finished job
		return r.addSkipped(ctx, room, first, page), nil
	}

	messages := page.Messages
	hasMore := page.hasMore
	deleted := record.Hidden
	count := len(messages)
	if count > 0 && first == 0 {
		first = messages[0].Seq
	}

	// Messages can be missing in three places: before the page's first message, inside the page, or after its
	// last. The first two show in the page itself. The third matters only if the page isn't full (hasMore is false).
	isContiguous := count == 0 || !hasGap(messages, messages[0].Seq, messages[count-1].Seq, deleted)
	startsLate := count > 0 && hasGap(messages, first, messages[0].Seq, deleted)
	isFullAndGapless := isContiguous && hasMore && count > 0 && !startsLate

	// If first is still 0, the page is empty and was requested by time, so there is no range to check.
	if first == 0 || isFullAndGapless {
		return page, nil
	}

	// Ask the stream's leader where the stream begins and ends.
	s, err := r.js.Stream(ctx, protocol.RoomStream(room))

	// A late start doesn't count when reading from the very beginning, where old messages have normally expired.
	readerCouldSkip := !isContiguous || (first > 1 && startsLate)
	switch {
	case err != nil && !readerCouldSkip:
		// There is no leader to ask. At worst the page lacks the newest messages, which the reader gets with its next
		// request, so return it.
		return page, nil
	case err != nil: // the reader would never come back for the gap, so fail
		return Page{}, historyUnavailable(room, err)
	}

	// Narrow the range to what the stream should still contain. If the page covers that, it is fine.
	state := s.CachedInfo().State
	page.Skipped = stream.Skipped(s.CachedInfo().Config)
	if count == 0 {
		page.ExpiredTo = expiredTo(s.CachedInfo(), first) // if all the messages have expired, tell the reader how far they went
	}
	last := state.LastSeq
	if hasMore && count > 0 {
		last = messages[count-1].Seq
	}
	first = max(first, state.FirstSeq)
	if state.Msgs == 0 || !hasGap(messages, first, last, deleted.Union(page.Skipped)) {
		return page, nil
	}

	merged, isFull, err := r.readFromAllReplicas(ctx, room, first, last, limit)
	if err != nil {
		return Page{}, historyUnavailable(room, err)
	}
	if count > 0 && len(merged) > count && hasGap(messages, messages[0].Seq, messages[count-1].Seq, deleted.Union(page.Skipped)) {
		r.cfg.Log.Warn("a node has lost messages of a room: unibusctl cluster check --deep", "room", room)
	}
	if isFull {
		hasMore = true
		last = merged[len(merged)-1].Seq
	}

	lost, err := r.lostBetween(ctx, room, merged, first, last, page.Skipped)
	return Page{Messages: merged, Lost: lost, Skipped: page.Skipped, hasMore: hasMore}, err
}

// readFromAllReplicas returns the messages from first to last that any replica of the room has. isFull reports that it
// stopped at limit messages or at maxPageBytes.
func (r *Recorder) readFromAllReplicas(
	ctx context.Context, room bus.RoomID, first, last uint64, limit int,
) (messages []bus.StoredMessage, isFull bool, err error) {
	messages = []bus.StoredMessage{}
	size := 0
	err = replica.ReadRange(ctx, r.cfg.Conn, protocol.RoomStream(room), first, last, func(m stream.Message) error {
		stored, err := r.toStoredMessage(room, m)
		if err != nil {
			return err
		}
		messages = append(messages, stored)
		size += len(m.Data)
		if len(messages) == limit || size >= maxPageBytes {
			return errPageFull // stops the read
		}
		return nil
	})
	if errors.Is(err, errPageFull) {
		return messages, true, nil
	}
	return messages, false, err
}

// expiredTo returns Page.ExpiredTo for an empty page that begins at the sequence first.
func expiredTo(info *jetstream.StreamInfo, first uint64) uint64 {
	if info.State.Msgs > 0 {
		return 0
	}
	return lastUsed(stream.Skipped(info.Config), first, info.State.LastSeq)
}

// lastUsed returns the highest sequence number from first to last that wasn't skipped, or 0 if there is none.
func lastUsed(skipped bus.Sequences, first, last uint64) uint64 {
	if used := skipped.StepBack(last, 0); used >= first {
		return used
	}
	return 0
}

// lostBetween returns the gaps in the sequence range [first, last] that retention, deletion and skipped don't explain,
// and that are therefore data loss. page must contain every message that any replica stores in that range.
func (r *Recorder) lostBetween(
	ctx context.Context, room bus.RoomID, page []bus.StoredMessage, first, last uint64, skipped bus.Sequences,
) (lost []history.Gap, err error) {
	if record, _, _ := r.cfg.View.State().Room(room); !hasGap(page, first, last, record.Hidden.Union(skipped)) {
		return nil, nil
	}

	// Fetch the stream's state and the room's record again, because messages may have expired or been deleted during
	// the read.
	s, err := r.js.Stream(ctx, protocol.RoomStream(room))
	if err != nil {
		return nil, historyUnavailable(room, err)
	}
	record, _, _ := r.cfg.View.State().Room(room)
	oldest := s.CachedInfo().State.FirstSeq
	explained := record.Hidden.Union(skipped)

	// Examine the gap before each message, and finally the one after the last. Unexplained drops the sequences that
	// have expired (below oldest), or were deleted or skipped.
	for _, m := range page {
		if m.Seq > first {
			lost = append(lost, history.Unexplained(history.Gap{First: first, Last: m.Seq - 1}, oldest, explained)...)
		}
		first = m.Seq + 1
	}
	return append(lost, history.Unexplained(history.Gap{First: first, Last: last}, oldest, explained)...), nil
}

// streamInfo asks the leader of a room's stream for its settings and state. Errors have the code bus.Unavailable.
func (r *Recorder) streamInfo(ctx context.Context, room bus.RoomID) (*jetstream.StreamInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	s, err := r.js.Stream(ctx, protocol.RoomStream(room))
	if err != nil {
		return nil, historyUnavailable(room, err)
	}
	return s.CachedInfo(), nil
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
