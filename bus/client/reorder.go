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
	// elections in a row. That took 49 s on a machine loaded to seven times its capacity. If the sender has exited,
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

// orderHeader is the parsed value of bus.OrderHeader, which lets subscribers restore a sender's order. n is the
// message's number within the sender's session. base is the lowest number that was still unacknowledged when the
// message was sent.
type orderHeader struct {
	session string
	n, base uint64
}

func (h orderHeader) encode() string {
	return h.session + " " + strconv.FormatUint(h.n, 10) + " " + strconv.FormatUint(h.base, 10)
}

func parseOrderHeader(header string) (orderHeader, bool) {
	session, numbers, _ := strings.Cut(header, " ")
	n, base, _ := strings.Cut(numbers, " ")
	order := orderHeader{session: session}
	var numberErr, baseErr error
	order.n, numberErr = strconv.ParseUint(n, 10, orderNumberBits)
	order.base, baseErr = strconv.ParseUint(base, 10, orderNumberBits)
	hasSession := session != "" && len(session) <= maxSessionLength
	hasNumbers := numberErr == nil && baseErr == nil && order.base > 0 && order.base <= order.n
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
	n        uint64
	deadline time.Time
}

// seqIndex maps sequence numbers to values, and finds the lowest number quickly.
type seqIndex[T any] struct {
	values map[uint64]T
	sorted []uint64 // the sequence numbers, including some that were removed
}

func (s *seqIndex[T]) add(seq uint64, what T) {
	if len(s.sorted) >= 2*len(s.values)+maxHeld { // removed entries pile up behind a long-lived one
		s.sorted = slices.DeleteFunc(s.sorted, func(seq uint64) bool { _, ok := s.values[seq]; return !ok })
	}
	s.values[seq] = what
	at, _ := slices.BinarySearch(s.sorted, seq) // at the end, unless an older state of the room was restored
	s.sorted = slices.Insert(s.sorted, at, seq)
}

func (s *seqIndex[T]) remove(seq uint64) { delete(s.values, seq) }

// lowest returns the lowest sequence number in the index, or next if that is lower.
func (s *seqIndex[T]) lowest(next uint64) uint64 {
	for ; len(s.sorted) > 0; s.sorted = s.sorted[1:] {
		if _, ok := s.values[s.sorted[0]]; ok {
			return min(next, s.sorted[0])
		}
	}
	return next
}

type senderState struct {
	sessions []*session // most recently used last
	held     int
}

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

// sessionFor returns the reordering state for the sender session that order names, and creates it if needed. A new session
// expects message number order.base first. If the sender has too many sessions, the least recently used one is flushed and
// evicted.
func (r *reorderer) sessionFor(m Message, order orderHeader) *session {
	s := r.senders[m.Sender]
	if s == nil {
		s = &senderState{}
		r.senders[m.Sender] = s
	}
	for i, known := range s.sessions {
		if known.id == order.session {
			s.sessions = append(slices.Delete(s.sessions, i, i+1), known)
			return known
		}
	}
	if len(s.sessions) == r.maxSessions {
		r.flushSession(s.sessions[0])
		s.sessions = s.sessions[1:]
	}
	started := &session{sender: s, id: order.session, next: order.base, held: map[uint64]Message{}, skipped: map[uint64]struct{}{}}
	s.sessions = append(s.sessions, started)
	return started
}

// recordEarlier records a message from before the start of the subscription, without delivering
// it.
func (r *reorderer) recordEarlier(m Message) {
	order, ok := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !ok {
		return
	}
	s := r.sessionFor(m, order)
	delete(s.skipped, order.n)
	if order.n >= s.next {
		s.skip(order.n)
		s.next = order.n + 1
	}
}

// add takes the next message in the room's stored order. It delivers the message, buffers it until its sender's earlier
// messages arrive, or drops it as a duplicate.
func (r *reorderer) add(m Message, now time.Time) {
	order, ok := parseOrderHeader(m.Header.Get(bus.OrderHeader))
	if !ok {
		r.deliver(m)
		return
	}
	s := r.sessionFor(m, order)
	_, held := s.held[order.n]
	_, skipped := s.skipped[order.n]
	delivered := order.n < s.next && !skipped
	if held || delivered {
		r.stats.Duplicates++
		return
	}
	if other, held := r.held.values[m.Seq]; held { // the held message dates from before a restore of the room
		r.skipTo(other.session, other.n)
	}
	if order.n > s.next {
		r.skipTo(s, order.base)
		if order.n > s.next && s.sender.held >= r.maxHeld {
			r.flushSession(s)
		}
	}
	switch {
	case order.n > s.next:
		s.held[order.n] = m
		r.held.add(m.Seq, heldMessage{s, order.n, now.Add(reorderTimeout)})
		s.sender.held++
		r.stats.Reordered++
	case order.n == s.next:
		r.deliver(m)
		s.next++
		r.deliverReady(s)
	default: // a late message is better than a lost one
		delete(s.skipped, order.n)
		r.stats.Late++
		r.deliver(m)
	}
}

// skipTo stops waiting for the missing messages of s that are numbered below n, and delivers the buffered messages that
// this unblocks.
func (r *reorderer) skipTo(s *session, n uint64) {
	for s.next < n {
		first := n
		for held := range s.held {
			first = min(first, held)
		}
		s.skip(first)
		s.next = first
		r.deliverReady(s)
	}
}

// flushSession delivers all buffered messages of s in order, without waiting for the missing ones.
func (r *reorderer) flushSession(s *session) {
	for len(s.held) > 0 {
		r.skipTo(s, slices.Min(slices.Collect(maps.Keys(s.held))))
	}
}

// skip records the message numbers from s.next up to, but not including, n as skipped, so that a late arrival is not
// mistaken for a duplicate. It remembers at most maxSkipped numbers.
func (s *session) skip(n uint64) {
	for from := max(s.next, n-min(n, maxSkipped)); from < n; from++ {
		if len(s.skipped) >= maxSkipped {
			clear(s.skipped)
		}
		s.skipped[from] = struct{}{}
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
		first := r.held.values[r.held.lowest(math.MaxUint64)]
		if first.session == nil || now.Before(first.deadline) {
			return first.deadline
		}
		r.skipTo(first.session, first.n)
	}
}
