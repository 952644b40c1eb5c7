package seal

import (
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	// windowSize is the number of message numbers that a reader remembers per
	// session, counted back from the highest. An older message is refused, because a
	// reader cannot tell it from a repeated one.
	windowSize = 1024
	// maxSessions is the number of sessions that a reader remembers per sender. The
	// sender signs the name of a session, so nobody else can use up a sender's
	// sessions.
	maxSessions = 64
)

// Order compares a message with the earlier ones of its session.
type Order struct {
	Missing uint64 // number of messages directly before this one that have not arrived
	Late    bool   // a newer message has arrived before it
}

// Tracker remembers the messages that one reader has received from a room. It is
// empty after a restart. The servers can then present old messages as new, and only
// their times reveal it. The first message of a session may have any number, because
// a reader who joins late has missed nothing.
type Tracker struct {
	mu      sync.Mutex
	senders map[bus.UserKey]*sessions
}

type sessions struct {
	seen      map[Session]*window
	forgotten time.Time // time of the newest message of all removed sessions
}

type window struct {
	highest uint64
	bits    [windowSize / 64]uint64
	last    time.Time // the newest SentAt
	// forgotten is that of sessions when the window was made. The session may have had a
	// window before, so its messages up to this time may have been accepted.
	forgotten time.Time
}

// NewTracker returns an empty Tracker.
func NewTracker() *Tracker { return &Tracker{senders: map[bus.UserKey]*sessions{}} }

// See records a decrypted message. The error Conflict means that the message has
// arrived before, or is too old to tell.
func (t *Tracker) See(sender bus.UserKey, m Message) (Order, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.senders[sender]
	if s == nil {
		s = &sessions{seen: map[Session]*window{}}
		t.senders[sender] = s
	}
	w := s.seen[m.Session]
	if w == nil {
		if !m.SentAt.After(s.forgotten) {
			return Order{}, replayed(sender, m)
		}
		w = &window{highest: m.Counter, last: m.SentAt, forgotten: s.forgotten}
		s.makeRoom()
		w.mark(m.Counter)
		s.seen[m.Session] = w
		return Order{}, nil
	}
	if !m.SentAt.After(w.forgotten) {
		return Order{}, replayed(sender, m)
	}
	if m.SentAt.After(w.last) {
		w.last = m.SentAt
	}
	switch {
	case m.Counter > w.highest:
		missing := m.Counter - w.highest - 1
		w.advance(m.Counter)
		return Order{Missing: missing}, nil
	case w.highest-m.Counter >= windowSize, w.marked(m.Counter):
		return Order{}, replayed(sender, m)
	}
	w.mark(m.Counter)
	return Order{Late: true}, nil
}

func replayed(sender bus.UserKey, m Message) error {
	return bus.E(bus.Conflict, "message %d of %s has arrived before", m.Counter, sender)
}

// makeRoom removes the session whose newest message is the oldest.
func (s *sessions) makeRoom() {
	if len(s.seen) < maxSessions {
		return
	}
	oldest := slices.MinFunc(slices.Collect(maps.Keys(s.seen)), func(a, b Session) int { return s.seen[a].last.Compare(s.seen[b].last) })
	if last := s.seen[oldest].last; last.After(s.forgotten) {
		s.forgotten = last
	}
	delete(s.seen, oldest)
}

func (w *window) at(n uint64) (*uint64, uint64) {
	i := n % windowSize
	return &w.bits[i/64], 1 << (i % 64)
}

func (w *window) mark(n uint64) {
	word, bit := w.at(n)
	*word |= bit
}

func (w *window) marked(n uint64) bool {
	word, bit := w.at(n)
	return *word&bit != 0
}

func (w *window) advance(to uint64) {
	if to-w.highest >= windowSize {
		clear(w.bits[:])
	} else {
		for n := w.highest + 1; n < to; n++ {
			word, bit := w.at(n)
			*word &^= bit
		}
	}
	w.highest = to
	w.mark(to)
}
