package client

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

// orderHeader is the parsed value of bus.OrderHeader, which lets subscribers restore a sender's order. A session is one
// run of a sender's message numbering. number is the message's number within the session. base is the lowest number
// that was still unacknowledged when the message was sent.
type orderHeader struct {
	session      string
	number, base uint64
}

func (h orderHeader) encode() string {
	return h.session + " " + strconv.FormatUint(h.number, 10) + " " + strconv.FormatUint(h.base, 10)
}

// parseOrderHeader parses a header of the form "SESSION NUMBER BASE". SESSION identifies one run of a sender's
// numbering, and NUMBER is the message's number in it. BASE is the lowest number that was still unacknowledged when it
// was sent. It returns false if the header is empty or invalid.
func parseOrderHeader(header string) (orderHeader, bool) {
	session, numbers, _ := strings.Cut(header, " ")
	numberText, baseText, _ := strings.Cut(numbers, " ")

	order := orderHeader{session: session}
	var numberErr, baseErr error
	order.number, numberErr = strconv.ParseUint(numberText, 10, orderNumberBits)
	order.base, baseErr = strconv.ParseUint(baseText, 10, orderNumberBits)

	hasSession := session != "" && len(session) <= maxSessionLength
	hasNumbers := numberErr == nil && baseErr == nil && order.base > 0 && order.base <= order.number
	return order, hasSession && hasNumbers
}

// reorderer restores the order in which each sender sent its messages. The stored order can differ if several messages
// were in flight when a node failed. It also drops duplicates that were resent after JetStream's deduplication window
// had passed. A sender that forges its order headers can delay or drop only its own messages. A reorderer is not safe
// for concurrent use.
type reorderer struct {
	senders     map[bus.UserKey]*senderState
	maxSessions int                   // maximum sessions remembered per sender
	maxHeld     int                   // maximum held messages per sender
	held        seqIndex[heldMessage] // the messages that wait for earlier ones of their sender
	deliver     func(Message)
	stats       *SubscriptionStats
}

// heldMessage identifies a message that waits for earlier ones, and its delivery deadline. Each
// message has its own deadline: with many messages in flight some message is always waiting, so a
// shared deadline would expire even though each gap is filled in time.
type heldMessage struct {
	session  *session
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
type senderState struct {
	sessions []*session // most recently used last
	held     int        // number of held messages in all its sessions
}

// session is the reordering state of one run of a sender's message numbering.
type session struct {
	sender  *senderState
	id      string
	next    uint64              // the number to deliver next
	held    map[uint64]Message  // received messages that wait for earlier ones
	skipped map[uint64]struct{} // numbers before next that were not delivered
}

func newReorderer(deliver func(Message), stats *SubscriptionStats) *reorderer {
	return &reorderer{
		senders: map[bus.UserKey]*senderState{}, maxSessions: maxSessions, maxHeld: maxHeld,
		held: seqIndex[heldMessage]{values: map[uint64]heldMessage{}}, deliver: deliver, stats: stats,
	}
}

// sessionFor returns the reordering state for the session (one run of a sender's message numbering) that m belongs to,
// and creates it if needed. order is m's order header.
func (r *reorderer) sessionFor(m Message, order orderHeader) *session {
	sender := r.senders[m.Sender]
	if sender == nil {
		sender = &senderState{}
		r.senders[m.Sender] = sender
	}

	// If the session is known, mark it as the most recently used.
	for i, known := range sender.sessions {
		if known.id == order.session {
			sender.sessions = append(slices.Delete(sender.sessions, i, i+1), known)
			return known
		}
	}

	// Make room by evicting the least recently used session, after delivering its held messages.
	if len(sender.sessions) == r.maxSessions {
		r.flushSession(sender.sessions[0])
		sender.sessions = sender.sessions[1:]
	}

	// The sender's messages below order.base were settled before m was sent, so don't wait for them.
	created := &session{sender: sender, id: order.session, next: order.base, held: map[uint64]Message{}, skipped: map[uint64]struct{}{}}
	sender.sessions = append(sender.sessions, created)
	return created
}

// recordEarlier records a message from before the start of the subscription, without delivering it, so that its
// sender's later messages don't wait for it.
func (r *reorderer) recordEarlier(m Message) {
	order, ok := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !ok {
		return
	}

	// Move past the message. Any numbers before it that were never seen count as skipped.
	s := r.sessionFor(m, order)
	delete(s.skipped, order.number)
	if order.number >= s.next {
		s.skip(order.number)
		s.next = order.number + 1
	}
}

// add takes the next message in the room's stored order. It delivers the message, holds it until its sender's earlier
// messages arrive, or drops it as a duplicate.
func (r *reorderer) add(m Message, now time.Time) {
	order, ok := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !ok { // the sender doesn't number its messages
		r.deliver(m)
		return
	}

	s := r.sessionFor(m, order)
	_, isHeld := s.held[order.number]
	_, wasSkipped := s.skipped[order.number]
	wasDelivered := order.number < s.next && !wasSkipped
	if isHeld || wasDelivered {
		r.stats.Duplicates++
		return
	}

	// If a held message has the same sequence number, it dates from before a restore of the room. Release it.
	if other, isSeqTaken := r.held.values[m.Seq]; isSeqTaken {
		r.skipTo(other.session, other.number)
	}

	// The message is early. order.base is the lowest number that the sender still had unacknowledged, so don't wait for
	// any below that. Also stop waiting if too many messages are being held.
	if order.number > s.next {
		r.skipTo(s, order.base)
		if order.number > s.next && s.sender.held >= r.maxHeld {
			r.flushSession(s)
		}
	}

	switch {
	case order.number > s.next:
		s.held[order.number] = m
		r.held.add(m.Seq, heldMessage{s, order.number, now.Add(reorderTimeout)})
		s.sender.held++
		r.stats.Reordered++
	case order.number == s.next:
		r.deliver(m)
		s.next++
		r.deliverReady(s)
	default: // we had stopped waiting for this one, but a late message is better than a lost one
		delete(s.skipped, order.number)
		r.stats.Late++
		r.deliver(m)
	}
}

// skipTo stops waiting for the missing messages of s that are numbered below number, and delivers the held messages
// that this unblocks.
func (r *reorderer) skipTo(s *session, number uint64) {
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
func (r *reorderer) flushSession(s *session) {
	for len(s.held) > 0 {
		r.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held))))
	}
}

// skip records the message numbers from s.next up to, but not including, end as skipped, so that a late arrival is not
// mistaken for a duplicate. It remembers at most maxSkipped numbers.
func (s *session) skip(end uint64) {
	// Start at most maxSkipped numbers before end. The min avoids an underflow.
	for number := max(s.next, end-min(end, maxSkipped)); number < end; number++ {
		if len(s.skipped) >= maxSkipped {
			clear(s.skipped)
		}
		s.skipped[number] = struct{}{}
	}
}

// deliverReady delivers the held messages that are next in their sender's order.
func (r *reorderer) deliverReady(s *session) {
	for {
		m, ok := s.held[s.next]
		if !ok {
			return
		}

		delete(s.held, s.next)
		r.held.remove(m.Seq)
		s.sender.held--
		s.next++
		r.deliver(m)
	}
}

// expire delivers the buffered messages whose wait for earlier messages has timed out. It returns the time of the next
// timeout, or the zero time if no message is buffered.
func (r *reorderer) expire(now time.Time) time.Time {
	for {
		oldest := r.held.values[r.held.lowest(math.MaxUint64)] // the zero value if no message is held
		if oldest.session == nil || now.Before(oldest.deadline) {
			return oldest.deadline
		}
		r.skipTo(oldest.session, oldest.number)
	}
}
