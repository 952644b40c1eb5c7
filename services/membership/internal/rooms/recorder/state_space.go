package recorder

import (
	"context"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
)

// This file divides up the last eighth of a state room (a room that keeps the newest message of each sender and topic).
// Nothing expires there, and the server accounts for a new value before it removes the old one. So no value could
// change in a room that is completely full.

// The size of a state room is counted in parts. The last two parts are reserved for values that do not grow.
const (
	stateParts = 32
	// partsForAll is how many parts any sender may fill with new topics.
	partsForAll = 28
	// partsForGrowth is the limit for existing values that grow, so that they can still vary in length.
	partsForGrowth = 29
	// partsForSmallSenders is the limit for small senders, so that they keep some space when one sender has filled the
	// room.
	partsForSmallSenders = 30
)

// A small sender has at most a 64th of the room. maxSmallSenderBytes also bounds the read that finds this out.
const (
	smallSenderDivisor  = 64
	maxSmallSenderBytes = 64 << 10
	maxSmallSenderCount = 1000
)

// valueChange is what a message does to a state room.
type valueChange struct {
	isNewTopic, grows, bySmallSender bool
}

// fitsStateRoom reports whether a state room (a room that keeps each sender's newest value per topic) of limit bytes
// has space for a change. used is the room's size including the new value.
//
// The room is divided into stateParts equal parts. New topics may fill the fewest parts, which leaves space for
// existing values to grow. Senders that use little space may fill the most, so that one large sender can't lock them
// out.
func fitsStateRoom(c valueChange, used, limit int64) bool {
	part := limit / stateParts
	switch {
	case !c.grows:
		return true
	case c.bySmallSender:
		return used <= partsForSmallSenders*part
	case c.isNewTopic:
		return used <= partsForAll*part
	}
	return used <= partsForGrowth*part
}

// checkStateSpace checks whether value fits into a state room, which keeps the newest message of each sender and topic.
// It returns the rejection to send to the sender, or nil if it fits. The check need not be exact, because the server
// enforces the limit itself. checkLimits must already have added the message to the room's usage.
//
// How full the room may get depends on the kind of write. A new topic is rejected first, then a value that grows, and
// last a write by a sender who uses little space. A value that doesn't grow always fits. Finding out the kind costs
// requests, so this starts with the worst case, and asks only as long as the value doesn't fit.
func (r *Recorder) checkStateSpace(room *room, sender bus.UserKey, value *nats.Msg) *protocol.Recorded {
	r.mu.Lock()
	limit := room.retention.WithDefaults().MaxBytes
	used := room.usage.bytes + room.usage.bytesSince // the last measured size, plus what this node has stored since
	r.mu.Unlock()

	// Assume the worst case.
	kind := valueChange{isNewTopic: true, grows: true}
	if fitsStateRoom(kind, used, limit) {
		return nil
	}

	// Find out whether value replaces an existing one, and by how much it grows.
	ctx, cancel := context.WithTimeout(context.Background(), usageTimeout) //nolint:forbidigo // a message has no context
	defer cancel()
	growth := storedSizeOf(value)
	replaced, err := r.lastBySubject(ctx, room.id, value.Subject)
	if err != nil {
		return r.reject("unavailable", bus.Unavailable, usageUnknownText)
	}
	if replaced != nil {
		growth -= sizeInStream(*replaced)
		kind = valueChange{grows: growth > 0} // not a new topic after all
	}

	// Find out whether the sender is a small one. Those may use a reserve, so that one large sender can't lock
	// everyone out. The sender must still be small after this write: with an allowance of 1000 bytes and a growth of
	// 200, they may now use up to 800.
	if !fitsStateRoom(kind, used, limit) {
		allowance := min(limit/smallSenderDivisor, maxSmallSenderBytes)
		kind.bySmallSender, err = r.senderUsesAtMost(ctx, room.id, sender, allowance-growth)
		if err != nil {
			return r.reject("unavailable", bus.Unavailable, usageUnknownText)
		}
	}

	switch {
	case !fitsStateRoom(kind, storedSizeOf(value), limit):
		return r.rejectTooLarge("full", "the value is too large for this state room", room.id)
	case !fitsStateRoom(kind, used, limit):
		return r.rejectFullState(room.id)
	}
	return nil
}

// senderUsesAtMost reports whether all of a sender's values in a state room take at most size bytes together. The count
// includes the headers that a direct get adds.
func (r *Recorder) senderUsesAtMost(ctx context.Context, room bus.RoomID, sender bus.UserKey, size int64) (bool, error) {
	if size < 0 {
		return false, nil
	}

	// Fetch the sender's values, up to just over size bytes, and subtract each from the allowance. If more remain, the
	// sender counts as too large.
	request := map[string]any{"seq": 1, "batch": maxSmallSenderCount, "max_bytes": size + 1, "next_by_subj": protocol.StoreSubject(room, sender, ">")}
	values, hasMore, err := r.directGet(ctx, room, request)
	for _, m := range values {
		size -= sizeInStream(m)
	}
	return !hasMore && size >= 0, err
}

func sizeInStream(m stream.Message) int64 {
	return storedSizeOf(&nats.Msg{Subject: m.Subject, Header: m.Header, Data: m.Data})
}

func (r *Recorder) rejectFullState(id bus.RoomID) *protocol.Recorded {
	return r.reject("full", bus.Conflict,
		"the state room is full; an owner can delete messages, or add space with: unibusctl room set "+string(id)+" --max-bytes SIZE")
}
