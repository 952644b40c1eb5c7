package ordering

import (
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	// reorderTimeout is how long a subscription holds back a message while it waits for earlier ones from the same
	// sender. It must exceed the time that a sender needs to resend messages lost by failing nodes, even across several
	// elections in a row. That took 49 s on a host loaded to seven times its capacity. If the sender has exited,
	// nothing is resent and the wait is in vain.
	reorderTimeout = 90 * time.Second
	// maxSessions, maxHeld and maxSkipped bound the state that a subscription keeps to reorder a sender's messages: the
	// sender's sessions, its buffered messages, and the skipped message numbers of each session.
	maxSessions = 8
	maxHeld     = 1024
	maxSkipped  = 4096
	// maxSessionLength and orderNumberBits bound the parts of an order header, so that later numbers cannot overflow.
	maxSessionLength = 64
	orderNumberBits  = 62
)

// Header is the parsed value of protocol.OrderHeader, which lets subscribers restore a sender's order. A session is one
// run of a sender's message numbering. number is the message's number within the session. base is the lowest number
// that was still unacknowledged when the message was sent.
type Header struct {
	Session      string
	Number, Base uint64
}

// Encode returns the header's text.
func (h Header) Encode() string {
	return h.Session + " " + strconv.FormatUint(h.Number, 10) + " " + strconv.FormatUint(h.Base, 10)
}

// parseOrderHeader parses a header of the form "SESSION NUMBER BASE". SESSION identifies one run of a sender's
// numbering, and NUMBER is the message's number in it. BASE is the lowest number that was still unacknowledged when it
// was sent. It returns false if the header is empty or invalid.
func parseOrderHeader(header string) (Header, bool) {
	session, numbers, _ := strings.Cut(header, " ")
	numberText, baseText, _ := strings.Cut(numbers, " ")

	order := Header{Session: session}
	var numberErr, baseErr error
	order.Number, numberErr = strconv.ParseUint(numberText, 10, orderNumberBits)
	order.Base, baseErr = strconv.ParseUint(baseText, 10, orderNumberBits)

	hasSession := session != "" && len(session) <= maxSessionLength
	hasNumbers := numberErr == nil && baseErr == nil && order.Base > 0 && order.Base <= order.Number
	return order, hasSession && hasNumbers
}

// Reorderer restores the order in which each sender sent its messages. The stored order can differ if several messages
// were in flight when a node failed. It also drops duplicates that were resent after JetStream's deduplication window
// had passed. A sender that forges its order headers can delay or drop only its own messages. A reorderer is not safe
// for concurrent use.
type Reorderer[M any] struct {
	senders     map[bus.UserKey]*senderState[M]
	maxSessions int                      // maximum sessions remembered per sender
	maxHeld     int                      // maximum held messages per sender
	held        seqIndex[heldMessage[M]] // the messages that wait for earlier ones of their sender
	Deliver     func(M)
	Stats       Stats
}

// Label is what ordering needs to know about a stored message.
type Label struct {
	Sender bus.UserKey
	Seq    uint64 // the message's sequence number in the room
	Order  string // the value of protocol.OrderHeader; empty if the sender doesn't number its messages
}

// storedMessage is a message with its sequence number in the room.
type storedMessage[M any] struct {
	message M
	seq     uint64
}

// Stats counts the messages that did not arrive in their sender's order.
type Stats struct {
	Duplicates uint64 // dropped, because they had arrived before
	Reordered  uint64 // held until the earlier messages of their sender had arrived
	Late       uint64 // delivered after later messages of their sender, which had waited too long for them
}

// heldMessage identifies a message that waits for earlier ones, and its delivery deadline. Each
// message has its own deadline: with many messages in flight some message is always waiting, so a
// shared deadline would expire even though each gap is filled in time.
type heldMessage[M any] struct {
	session  *session[M]
	number   uint64
	deadline time.Time
}

// seqIndex maps sequence numbers to values, and finds the lowest number quickly.
type seqIndex[T any] struct {
	values map[uint64]T
	sorted []uint64 // the sequence numbers, including some that were removed
}

// add sets the value for seq.
func (s *seqIndex[T]) add(seq uint64, value T) {
	// Removed numbers pile up in sorted behind a long-lived one, so clean up occasionally.
	if len(s.sorted) >= 2*len(s.values)+maxHeld {
		s.sorted = slices.DeleteFunc(s.sorted, func(seq uint64) bool { _, ok := s.values[seq]; return !ok })
	}

	s.values[seq] = value
	i, _ := slices.BinarySearch(s.sorted, seq) // at the end, unless an older state of the room was restored
	s.sorted = slices.Insert(s.sorted, i, seq)
}

func (s *seqIndex[T]) remove(seq uint64) { delete(s.values, seq) }

// lowest returns the lowest sequence number in the index, or limit if that is lower or the index is empty.
func (s *seqIndex[T]) lowest(limit uint64) uint64 {
	// Discard removed numbers from the front.
	for ; len(s.sorted) > 0; s.sorted = s.sorted[1:] {
		if _, ok := s.values[s.sorted[0]]; ok {
			return min(limit, s.sorted[0])
		}
	}
	return limit
}

// senderState is what a reorderer knows about one sender.
type senderState[M any] struct {
	sessions []*session[M] // most recently used last
	held     int           // number of held messages in all its sessions
}

// session is the reordering state of one run of a sender's message numbering.
type session[M any] struct {
	sender  *senderState[M]
	id      string
	next    uint64                      // the number to deliver next
	held    map[uint64]storedMessage[M] // received messages that wait for earlier ones
	skipped map[uint64]struct{}         // numbers before next that were not delivered
}

// NewReorderer returns a reorderer that passes each message to deliver once it is next in its sender's order.
func NewReorderer[M any](deliver func(M)) *Reorderer[M] {
	return &Reorderer[M]{
		senders: map[bus.UserKey]*senderState[M]{}, maxSessions: maxSessions, maxHeld: maxHeld,
		held: seqIndex[heldMessage[M]]{values: map[uint64]heldMessage[M]{}}, Deliver: deliver,
	}
}

// sessionFor returns the reordering state for the session (one run of a sender's message numbering) that a message belongs
// to, and creates it if needed. from and order are the message's sender and order header.
func (r *Reorderer[M]) sessionFor(from bus.UserKey, order Header) *session[M] {
	sender := r.senders[from]
	if sender == nil {
		sender = &senderState[M]{}
		r.senders[from] = sender
	}

	// If the session is known, mark it as the most recently used.
	for i, known := range sender.sessions {
		if known.id == order.Session {
			sender.sessions = append(slices.Delete(sender.sessions, i, i+1), known)
			return known
		}
	}

	// Make room by evicting the least recently used session, after delivering its held messages.
	if len(sender.sessions) == r.maxSessions {
		r.flushSession(sender.sessions[0])
		sender.sessions = sender.sessions[1:]
	}

	// The sender's messages below order.base were settled before this one was sent, so don't wait for them.
	created := &session[M]{sender: sender, id: order.Session, next: order.Base, held: map[uint64]storedMessage[M]{}, skipped: map[uint64]struct{}{}}
	sender.sessions = append(sender.sessions, created)
	return created
}

// RecordEarlier records a message from before the start of the subscription, without delivering it, so that its
// sender's later messages don't wait for it.
func (r *Reorderer[M]) RecordEarlier(l Label) {
	order, ok := parseOrderHeader(l.Order)
	if !ok {
		return
	}

	// Move past the message. Any numbers before it that were never seen count as skipped.
	s := r.sessionFor(l.Sender, order)
	delete(s.skipped, order.Number)
	if order.Number >= s.next {
		s.skip(order.Number)
		s.next = order.Number + 1
	}
}

// Add takes the next message in the room's stored order. It delivers the message, holds it until its sender's earlier
// messages arrive, or drops it as a duplicate.
func (r *Reorderer[M]) Add(m M, l Label, now time.Time) {
	order, ok := parseOrderHeader(l.Order)
	if !ok { // the sender doesn't number its messages
		r.Deliver(m)
		return
	}

	s := r.sessionFor(l.Sender, order)
	_, isHeld := s.held[order.Number]
	_, wasSkipped := s.skipped[order.Number]
	wasDelivered := order.Number < s.next && !wasSkipped
	if isHeld || wasDelivered {
		r.Stats.Duplicates++
		return
	}

	// If a held message has the same sequence number, it dates from before a restore of the room. Release it.
	if other, isSeqTaken := r.held.values[l.Seq]; isSeqTaken {
		r.skipTo(other.session, other.number)
	}

	// The message is early. order.base is the lowest number that the sender still had unacknowledged, so don't wait for
	// any below that. Also stop waiting if too many messages are being held.
	if order.Number > s.next {
		r.skipTo(s, order.Base)
		if order.Number > s.next && s.sender.held >= r.maxHeld {
			r.flushSession(s)
		}
	}

	switch {
	case order.Number > s.next:
		s.held[order.Number] = storedMessage[M]{m, l.Seq}
		r.held.add(l.Seq, heldMessage[M]{s, order.Number, now.Add(reorderTimeout)})
		s.sender.held++
		r.Stats.Reordered++
	case order.Number == s.next:
		r.Deliver(m)
		s.next++
		r.deliverReady(s)
	default: // we had stopped waiting for this one, but a late message is better than a lost one
		delete(s.skipped, order.Number)
		r.Stats.Late++
		r.Deliver(m)
	}
}

// skipTo stops waiting for the missing messages of s that are numbered below number, and delivers the held messages
// that this unblocks.
func (r *Reorderer[M]) skipTo(s *session[M], number uint64) {
	for s.next < number {
		// Skip only up to the first held message, which must still be delivered.
		resumeAt := number
		for heldNumber := range s.held {
			resumeAt = min(resumeAt, heldNumber)
		}

		s.skip(resumeAt)
		s.next = resumeAt
		r.deliverReady(s)
	}
}

// flushSession delivers all buffered messages of s in order, without waiting for the missing ones.
func (r *Reorderer[M]) flushSession(s *session[M]) {
	for len(s.held) > 0 {
		r.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held))))
	}
}

// skip records the message numbers from s.next up to, but not including, end as skipped, so that a late arrival is not
// mistaken for a duplicate. It remembers at most maxSkipped numbers.
func (s *session[M]) skip(end uint64) {
	// Start at most maxSkipped numbers before end. The min avoids an underflow.
	for number := max(s.next, end-min(end, maxSkipped)); number < end; number++ {
		if len(s.skipped) >= maxSkipped {
			clear(s.skipped)
		}
		s.skipped[number] = struct{}{}
	}
}

// deliverReady delivers the held messages that are next in their sender's order.
func (r *Reorderer[M]) deliverReady(s *session[M]) {
	for {
		m, ok := s.held[s.next]
		if !ok {
			return
		}

		delete(s.held, s.next)
		r.held.remove(m.seq)
		s.sender.held--
		s.next++
		r.Deliver(m.message)
	}
}

// Expire delivers the buffered messages whose wait for earlier messages has timed out. It returns the time of the next
// timeout, or the zero time if no message is buffered.
func (r *Reorderer[M]) Expire(now time.Time) time.Time {
	for {
		oldest := r.held.values[r.held.lowest(math.MaxUint64)] // the zero value if no message is held
		if oldest.session == nil || now.Before(oldest.deadline) {
			return oldest.deadline
		}
		r.skipTo(oldest.session, oldest.number)
	}
}

// LowestHeld returns the lowest sequence number of a message that is still held, or limit if that is lower.
func (r *Reorderer[M]) LowestHeld(limit uint64) uint64 { return r.held.lowest(limit) }
