package client

import (
	"iter"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
)

// maxReadAhead and maxReadAheadBytes limit how far InOrder reads ahead. One sender has at most maxInFlight messages in
// flight, but many other senders may publish in between.
const (
	maxReadAhead      = 4096
	maxReadAheadBytes = 64 << 20
	// maxStoredSessions is how many sessions per sender InOrder remembers. A session is one run of a sender's message
	// numbering; each command that sends a message starts a new one.
	maxStoredSessions = 64
)

// InOrder reorders the stored messages of a durable room, so that each sender's messages appear once and in the order
// in which they were sent. The stored order can differ, because each of a sender's in-flight messages goes to whichever
// node is fastest. Subscriptions restore the order themselves, but Room.History returns the stored order.
//
// messages must have ascending sequence numbers. The returned iterator reads ahead only as far as necessary. If
// messages yields an error, the iterator yields the messages read so far and then the error, and stops.
func InOrder(messages iter.Seq2[Message, error]) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		r := newOrderedReader()
		for m, err := range messages {
			if err != nil {
				if r.yieldReady(yield, true /* flush */) {
					yield(Message{}, err)
				}
				return
			}

			r.add(m)
			if !r.yieldReady(yield, false /* flush */) {
				return
			}
		}
		r.yieldReady(yield, true /* flush */)
	}
}

// Ordered returns the stored messages of a durable room with each sender's messages once and in the order in which they
// were sent. It is InOrder for a slice.
func Ordered(messages []Message) []Message {
	r := newOrderedReader()
	out := make([]Message, 0, len(messages))
	keep := func(m Message, _ error) bool { out = append(out, m); return true }

	for _, m := range messages {
		r.add(m)
		r.yieldReady(keep, false /* flush */)
	}
	r.yieldReady(keep, true /* flush */)
	return out
}

// orderedReader is the reordering buffer behind InOrder. It swaps messages only with others from the same session of
// the same sender, which disturbs the order of all other messages as little as possible.
type orderedReader struct {
	reorderer *reorderer
	stats     SubscriptionStats

	// slots has the session of each buffered message, in storage order. Each slot is filled with that session's next
	// message.
	slots    []sessionKey
	ready    map[sessionKey][]Message // the messages that can be yielded, in their sender's order
	buffered seqIndex[bool]           // sequence numbers of the buffered messages
	bytes    int                      // total size of the buffered messages
}

// sessionKey identifies one run of a sender's message numbering.
type sessionKey struct {
	sender bus.UserKey
	id     string // empty: the sender does not number its messages
}

func sessionKeyOf(m Message) sessionKey {
	order, isNumbered := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !isNumbered {
		order.session = ""
	}
	return sessionKey{m.Sender, order.session}
}

// newOrderedReader returns an empty orderedReader, whose reorderer appends messages to ready as they come into order.
func newOrderedReader() *orderedReader {
	r := &orderedReader{ready: map[sessionKey][]Message{}, buffered: seqIndex[bool]{values: map[uint64]bool{}}}
	r.reorderer = newReorderer(func(m Message) {
		id := sessionKeyOf(m)
		r.ready[id] = append(r.ready[id], m)
	}, &r.stats)
	r.reorderer.maxSessions = maxStoredSessions
	r.reorderer.maxHeld = maxReadAhead
	return r
}

// add buffers the next message in storage order, unless it is a duplicate.
func (r *orderedReader) add(m Message) {
	// The reorderer drops duplicates, which shows only in its counter.
	duplicatesBefore := r.stats.Duplicates
	r.reorderer.add(m, time.Time{}) // no time is needed, because waits are limited by size
	if r.stats.Duplicates > duplicatesBefore {
		return
	}

	// Reserve the next output position for this sender's session.
	r.slots = append(r.slots, sessionKeyOf(m))
	r.bytes += len(m.Data)
	r.buffered.add(m.Seq, true)
}

// yieldReady yields buffered messages, and stops at the first that must wait for an earlier message from its sender. If
// flush is true or the buffer is full, it gives up on the earlier message instead of waiting. It returns false if yield
// returns false.
func (r *orderedReader) yieldReady(yield func(Message, error) bool, flush bool) bool {
	// r.slots has one entry for each buffered message, in storage order, which names its sender's session. Each slot is
	// filled with that session's next message in sending order.
	for len(r.slots) > 0 {
		session := r.slots[0]
		if len(r.ready[session]) == 0 {
			if !flush && len(r.slots) < maxReadAhead && r.bytes < maxReadAheadBytes {
				return true
			}
			r.reorderer.skipMissing(session)
		}

		m := r.ready[session][0]
		r.ready[session] = r.ready[session][1:]
		if len(r.ready[session]) == 0 {
			delete(r.ready, session)
		}
		r.slots = r.slots[1:]
		r.bytes -= len(m.Data)
		r.buffered.remove(m.Seq)

		// Next is where a reader resumes after m. It must not skip any message that is still buffered.
		m.Next = r.buffered.lowest(m.Seq + 1)
		if !yield(m, nil) {
			return false
		}
	}
	return true
}

// skipMissing gives up waiting for the next missing messages of session id (one run of a sender's message numbering),
// and delivers the buffered messages that directly follow them. The session must have buffered messages.
func (r *reorderer) skipMissing(id sessionKey) {
	for _, s := range r.senders[id.sender].sessions {
		if s.id == id.id {
			r.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held)))) // skip to the lowest number that is buffered
			return
		}
	}
}
