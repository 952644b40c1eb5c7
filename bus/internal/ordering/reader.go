package ordering

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
)

// MaxReadAhead and maxReadAheadBytes limit how far an Reader reads ahead. One sender has only a few hundred
// messages in flight, but many other senders may publish in between.
const (
	MaxReadAhead      = 4096
	maxReadAheadBytes = 64 << 20
	// maxStoredSessions is how many sessions per sender an Reader remembers. A session is one run of a sender's message
	// numbering; each command that sends a message starts a new one.
	maxStoredSessions = 64
)

// Reader restores each sender's order among messages that are read from storage. It swaps messages only with
// others from the same session of the same sender, which disturbs the order of all other messages as little as possible.
type Reader[M any] struct {
	reorderer *Reorderer[bufferedMessage[M]]
	hasEnded  bool // no more messages will be added

	// slots has the session of each buffered message, in storage order. Each slot is filled with that session's next
	// message.
	slots    []sessionKey
	ready    map[sessionKey][]bufferedMessage[M] // the messages that can be returned, in their sender's order
	buffered seqIndex[bool]                      // sequence numbers of the buffered messages
	bytes    int                                 // total size of the buffered messages
}

type bufferedMessage[M any] struct {
	storedMessage[M]
	session sessionKey
	size    int
}

// sessionKey identifies one run of a sender's message numbering.
type sessionKey struct {
	sender bus.UserKey
	id     string // empty: the sender does not number its messages
}

func sessionKeyOf(l Label) sessionKey {
	order, isNumbered := parseOrderHeader(l.Order)
	if !isNumbered {
		order.Session = ""
	}
	return sessionKey{l.Sender, order.Session}
}

// NewReader returns an empty Reader.
func NewReader[M any]() *Reader[M] {
	r := &Reader[M]{ready: map[sessionKey][]bufferedMessage[M]{}, buffered: seqIndex[bool]{values: map[uint64]bool{}}}
	r.reorderer = NewReorderer(func(m bufferedMessage[M]) { r.ready[m.session] = append(r.ready[m.session], m) })
	r.reorderer.maxSessions = maxStoredSessions
	r.reorderer.maxHeld = MaxReadAhead
	return r
}

// Add buffers the next message in storage order, which has size bytes, unless it is a duplicate.
func (r *Reader[M]) Add(m M, l Label, size int) {
	session := sessionKeyOf(l)

	// The reorderer drops duplicates, which shows only in its counter. It needs no time, because waits are limited by size.
	duplicatesBefore := r.reorderer.Stats.Duplicates
	r.reorderer.Add(bufferedMessage[M]{storedMessage[M]{m, l.Seq}, session, size}, l, time.Time{})
	if r.reorderer.Stats.Duplicates > duplicatesBefore {
		return
	}

	// Reserve the next output position for this sender's session.
	r.slots = append(r.slots, session)
	r.bytes += size
	r.buffered.add(l.Seq, true)
}

// End records that no more messages will be added, so that none is waited for any longer.
func (r *Reader[M]) End() { r.hasEnded = true }

// Next removes and returns the next message. resumeSeq is where a reader resumes after it, without skipping any message
// that is still buffered. ok is false if the buffer is empty, or if the message must wait for an earlier one from its
// sender. It doesn't wait if the buffer is full or the messages have ended.
func (r *Reader[M]) Next() (_ M, resumeSeq uint64, ok bool) {
	var none M
	if len(r.slots) == 0 {
		return none, 0, false
	}

	session := r.slots[0]
	if len(r.ready[session]) == 0 {
		canWait := !r.hasEnded && len(r.slots) < MaxReadAhead && r.bytes < maxReadAheadBytes
		if canWait {
			return none, 0, false
		}
		r.reorderer.skipMissing(session)
	}

	m := r.ready[session][0]
	r.ready[session] = r.ready[session][1:]
	if len(r.ready[session]) == 0 {
		delete(r.ready, session)
	}
	r.slots = r.slots[1:]
	r.bytes -= m.size
	r.buffered.remove(m.seq)
	return m.message, r.buffered.lowest(m.seq + 1), true
}

// skipMissing gives up waiting for the next missing messages of session id (one run of a sender's message numbering),
// and delivers the buffered messages that directly follow them. The session must have buffered messages.
func (r *Reorderer[M]) skipMissing(id sessionKey) {
	for _, s := range r.senders[id.sender].sessions {
		if s.id == id.id {
			r.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held)))) // skip to the lowest number that is buffered
			return
		}
	}
}
