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
				if r.yieldReady(yield, true) {
					yield(Message{}, err)
				}
				return
			}
			r.add(m)
			if !r.yieldReady(yield, false) {
				return
			}
		}
		r.yieldReady(yield, true)
	}
}

// Ordered is like InOrder for a slice of messages.
func Ordered(messages []Message) []Message {
	r := newOrderedReader()
	out := make([]Message, 0, len(messages))
	keep := func(m Message, _ error) bool { out = append(out, m); return true }
	for _, m := range messages {
		r.add(m)
		r.yieldReady(keep, false)
	}
	r.yieldReady(keep, true)
	return out
}

// orderedReader is the reordering buffer behind InOrder. It swaps messages only with others from the same session of
// the same sender, which disturbs the order of all other messages as little as possible.
type orderedReader struct {
	order    *reorderer
	stats    SubscriptionStats
	slots    []sessionKey             // the session of each buffered message, in storage order
	ready    map[sessionKey][]Message // in the order of their sender
	buffered seqIndex[bool]           // sequence numbers of the buffered messages
	bytes    int                      // total size of the buffered messages
}

type sessionKey struct {
	sender bus.UserKey
	id     string // empty: the sender does not number its messages
}

func sessionKeyOf(m Message) sessionKey {
	order, numbered := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !numbered {
		order.session = ""
	}
	return sessionKey{m.Sender, order.session}
}

func newOrderedReader() *orderedReader {
	r := &orderedReader{ready: map[sessionKey][]Message{}, buffered: seqIndex[bool]{values: map[uint64]bool{}}}
	r.order = newReorderer(func(m Message) {
		id := sessionKeyOf(m)
		r.ready[id] = append(r.ready[id], m)
	}, &r.stats)
	r.order.maxSessions = maxStoredSessions
	r.order.maxHeld = maxReadAhead
	return r
}

func (r *orderedReader) add(m Message) {
	known := r.stats.Duplicates
	r.order.add(m, time.Time{})
	if r.stats.Duplicates > known {
		return
	}
	r.slots = append(r.slots, sessionKeyOf(m))
	r.bytes += len(m.Data)
	r.buffered.add(m.Seq, true)
}

// yieldReady yields buffered messages, and stops at the first that must wait for an earlier message from its sender. If
// all is true, it yields every buffered message without waiting. It returns false if yield returns false.
func (r *orderedReader) yieldReady(yield func(Message, error) bool, all bool) bool {
	for len(r.slots) > 0 {
		id := r.slots[0]
		if len(r.ready[id]) == 0 {
			if !all && len(r.slots) < maxReadAhead && r.bytes < maxReadAheadBytes {
				return true
			}
			r.order.skipMissing(id)
		}
		m := r.ready[id][0]
		r.ready[id] = r.ready[id][1:]
		if len(r.ready[id]) == 0 {
			delete(r.ready, id)
		}
		r.slots = r.slots[1:]
		r.bytes -= len(m.Data)
		r.buffered.remove(m.Seq)
		m.Next = r.buffered.lowest(m.Seq + 1)
		if !yield(m, nil) {
			return false
		}
	}
	return true
}

// skipMissing gives up waiting for the next missing messages of session id, and delivers the buffered messages that
// directly follow them. The session must have buffered messages.
func (r *reorderer) skipMissing(id sessionKey) {
	for _, s := range r.senders[id.sender].sessions {
		if s.id == id.id {
			r.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held))))
			return
		}
	}
}
