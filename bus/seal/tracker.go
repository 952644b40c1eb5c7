package seal

import (
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	// windowSize is the size of the replay window: how many message counters a reader remembers per session, counting back
	// from the highest. An older message is rejected, because it cannot be told from a replay.
	windowSize = 1024
	// maxSessions is the number of sessions that a reader remembers per sender to detect replays. Session IDs are signed
	// by the sender, so nobody else can use up a sender's slots.
	maxSessions = 64
)

// Order describes whether a message arrived in order, relative to the sender's other messages in the same session.
type Order struct {
	Missing uint64 // number of messages directly before this one that have not arrived
	Late    bool   // a newer message has arrived before it
}

// Tracker detects replayed, missing and late messages by remembering what one reader has received from a room. Its state
// is lost on restart. The servers can then replay old messages, and only the timestamps reveal it. The first message seen
// in a session may have any counter, because a reader who joins late has missed nothing.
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

// Observe records a decrypted message and reports whether it arrived in order. It returns a bus.Conflict error if the
// message is a replay, or is too old to rule that out.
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
	return bus.E(bus.Conflict, "message %d from %s is a duplicate", m.Counter, sender)
}

// evictOldest makes room for a new session by removing the least recently used one, judged by send time. It does nothing
// below maxSessions.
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
