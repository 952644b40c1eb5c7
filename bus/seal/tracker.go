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
	senders map[bus.UserKey]*senderSessions
}

type senderSessions struct {
	windows      map[Session]*replayWindow
	evictedUntil time.Time // time of the newest message of all removed sessions
}

type replayWindow struct {
	highest    uint64
	bits       [windowSize / 64]uint64
	lastSentAt time.Time // the newest SentAt
	// evictedUntil is senderSessions.evictedUntil at the time when the window was created. The
	// session may have had an earlier window, so its messages up to this time may already have been
	// accepted.
	evictedUntil time.Time
}

// NewTracker returns an empty Tracker.
func NewTracker() *Tracker { return &Tracker{senders: map[bus.UserKey]*senderSessions{}} }

// Observe records a decrypted message. The error Conflict means that the message has
// arrived before, or is too old to tell.
func (t *Tracker) Observe(sender bus.UserKey, m Message) (Order, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.senders[sender]
	if s == nil {
		s = &senderSessions{windows: map[Session]*replayWindow{}}
		t.senders[sender] = s
	}
	w := s.windows[m.Session]
	if w == nil {
		if !m.SentAt.After(s.evictedUntil) {
			return Order{}, replayError(sender, m)
		}
		w = &replayWindow{highest: m.Counter, lastSentAt: m.SentAt, evictedUntil: s.evictedUntil}
		s.evictOldest()
		w.mark(m.Counter)
		s.windows[m.Session] = w
		return Order{}, nil
	}
	if !m.SentAt.After(w.evictedUntil) {
		return Order{}, replayError(sender, m)
	}
	if m.SentAt.After(w.lastSentAt) {
		w.lastSentAt = m.SentAt
	}
	switch {
	case m.Counter > w.highest:
		missing := m.Counter - w.highest - 1
		w.advance(m.Counter)
		return Order{Missing: missing}, nil
	case w.highest-m.Counter >= windowSize, w.isMarked(m.Counter):
		return Order{}, replayError(sender, m)
	}
	w.mark(m.Counter)
	return Order{Late: true}, nil
}

func replayError(sender bus.UserKey, m Message) error {
	return bus.E(bus.Conflict, "message %d of %s has arrived before", m.Counter, sender)
}

// evictOldest removes the session whose newest message is the oldest.
func (s *senderSessions) evictOldest() {
	if len(s.windows) < maxSessions {
		return
	}
	oldest := slices.MinFunc(slices.Collect(maps.Keys(s.windows)), func(a, b Session) int {
		return s.windows[a].lastSentAt.Compare(s.windows[b].lastSentAt)
	})
	if last := s.windows[oldest].lastSentAt; last.After(s.evictedUntil) {
		s.evictedUntil = last
	}
	delete(s.windows, oldest)
}

func (w *replayWindow) bitFor(n uint64) (*uint64, uint64) {
	i := n % windowSize
	return &w.bits[i/64], 1 << (i % 64)
}

func (w *replayWindow) mark(n uint64) {
	word, bit := w.bitFor(n)
	*word |= bit
}

func (w *replayWindow) isMarked(n uint64) bool {
	word, bit := w.bitFor(n)
	return *word&bit != 0
}

func (w *replayWindow) advance(to uint64) {
	if to-w.highest >= windowSize {
		clear(w.bits[:])
	} else {
		for n := w.highest + 1; n < to; n++ {
			word, bit := w.bitFor(n)
			*word &^= bit
		}
	}
	w.highest = to
	w.mark(to)
}
