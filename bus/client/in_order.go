package client

import (
	"iter"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
)

// These bound how far InOrder reads ahead. A sender has at most maxInFlight messages in flight, but
// many others may send meanwhile.
const (
	maxReadAhead      = 4096
	maxReadAheadBytes = 64 << 20
	// maxStoredSessions is how many sessions of a sender InOrder remembers. Each command that sends a
	// message begins one.
	maxStoredSessions = 64
)

// InOrder yields stored messages of a durable room in the order in which each sender has
// sent them, and each of them once. A room can store the messages that a sender has in
// flight in another order: each goes to the node that is fastest. Subscriptions restore
// the order by themselves, and Room.History returns what the room has stored.
//
// messages must have ascending sequence numbers. The result reads them ahead of what it
// yields, only as far as necessary. An error ends it, after the messages before the error.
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
			if r.add(m); !r.yieldReady(yield, false) {
				return
			}
		}
		r.yieldReady(yield, true)
	}
}

// Ordered is like InOrder for a slice of messages.
func Ordered(messages []Message) []Message {
	r, out := newOrderedReader(), make([]Message, 0, len(messages))
	keep := func(m Message, _ error) bool { out = append(out, m); return true }
	for _, m := range messages {
		r.add(m)
		r.yieldReady(keep, false)
	}
	r.yieldReady(keep, true)
	return out
}

// orderedReader buffers the messages that InOrder has read. For each message read it yields one of the
// same session, which disturbs the order of other messages as little as possible.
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
	p, numbered := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !numbered {
		p.session = ""
	}
	return sessionKey{m.Sender, p.session}
}

func newOrderedReader() *orderedReader {
	r := &orderedReader{ready: map[sessionKey][]Message{}, buffered: seqIndex[bool]{values: map[uint64]bool{}}}
	r.order = newReorderer(func(m Message) {
		id := sessionKeyOf(m)
		r.ready[id] = append(r.ready[id], m)
	}, &r.stats)
	r.order.maxSessions, r.order.maxHeld = maxStoredSessions, maxReadAhead
	return r
}

func (r *orderedReader) add(m Message) {
	known := r.stats.Duplicates
	if r.order.add(m, time.Time{}); r.stats.Duplicates > known {
		return
	}
	r.slots, r.bytes = append(r.slots, sessionKeyOf(m)), r.bytes+len(m.Data)
	r.buffered.add(m.Seq, true)
}

// yieldReady yields messages until one has to wait for an earlier one of its sender, or until
// none is left if all is true. It returns false if yield does.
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
		if r.ready[id] = r.ready[id][1:]; len(r.ready[id]) == 0 {
			delete(r.ready, id)
		}
		r.slots, r.bytes = r.slots[1:], r.bytes-len(m.Data)
		r.buffered.remove(m.Seq)
		if m.Next = r.buffered.lowest(m.Seq + 1); !yield(m, nil) {
			return false
		}
	}
	return true
}

// skipMissing stops waiting for the next message of a session that has held ones.
func (o *reorderer) skipMissing(id sessionKey) {
	for _, s := range o.senders[id.sender].sessions {
		if s.id == id.id {
			o.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held))))
			return
		}
	}
}
