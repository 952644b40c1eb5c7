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

// senderSessions holds the replay windows of one sender's most recent sessions.
type senderSessions struct {
	windows      map[Session]*replayWindow
	evictedUntil time.Time // time of the newest message of all removed sessions
}

// replayWindow records which of the last windowSize message counters of a session have been received.
type replayWindow struct {
	highestCounter uint64
	bits           [windowSize / 64]uint64 // a ring of bits, indexed by counter modulo windowSize
	lastSentAt     time.Time               // the newest SentAt
	// evictedUntil is senderSessions.evictedUntil at the time when the window was created. The
	// session may have had an earlier window, so its messages up to this time may already have been
	// accepted.
	evictedUntil time.Time
}

// NewTracker returns an empty Tracker.
func NewTracker() *Tracker { return &Tracker{senders: map[bus.UserKey]*senderSessions{}} }

// Observe records a decrypted message and reports whether it arrived in order. Messages are numbered within each
// session (one run of a sender). Observe returns a bus.Conflict error if the message is a replay, or is too old to rule
// that out.
func (t *Tracker) Observe(sender bus.UserKey, m Message) (Order, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	sessions := t.senders[sender]
	if sessions == nil {
		sessions = &senderSessions{windows: map[Session]*replayWindow{}}
		t.senders[sender] = sessions
	}

	// An unknown session may be one that was evicted, so accept only messages that are newer than all evicted sessions.
	window := sessions.windows[m.Session]
	if window == nil {
		if !m.SentAt.After(sessions.evictedUntil) {
			return Order{}, replayError(sender, m)
		}
		window = &replayWindow{highestCounter: m.Counter, lastSentAt: m.SentAt, evictedUntil: sessions.evictedUntil} // counters start wherever this receiver first sees the session
		sessions.evictOldest()
		window.mark(m.Counter)
		sessions.windows[m.Session] = window
		return Order{}, nil
	}

	// This session may have been evicted and then seen again. Its messages from before the eviction may already have
	// been accepted.
	if !m.SentAt.After(window.evictedUntil) {
		return Order{}, replayError(sender, m)
	}
	if m.SentAt.After(window.lastSentAt) {
		window.lastSentAt = m.SentAt
	}

	switch {
	case m.Counter > window.highestCounter:
		missing := m.Counter - window.highestCounter - 1
		window.advance(m.Counter)
		return Order{Missing: missing}, nil
	case window.highestCounter-m.Counter >= windowSize, window.isMarked(m.Counter): // too old for the window, or already received
		return Order{}, replayError(sender, m)
	}

	window.mark(m.Counter)
	return Order{Late: true}, nil
}

func replayError(sender bus.UserKey, m Message) error {
	return bus.E(bus.Conflict, "message %d from %s is a duplicate", m.Counter, sender)
}

// evictOldest makes room for a new session if there are already maxSessions. It removes the session whose last message
// was sent earliest, and advances evictedUntil so that its messages can't be replayed.
func (s *senderSessions) evictOldest() {
	if len(s.windows) < maxSessions {
		return
	}

	oldest := slices.MinFunc(slices.Collect(maps.Keys(s.windows)), func(a, b Session) int {
		return s.windows[a].lastSentAt.Compare(s.windows[b].lastSentAt)
	})
	if lastSentAt := s.windows[oldest].lastSentAt; lastSentAt.After(s.evictedUntil) {
		s.evictedUntil = lastSentAt
	}
	delete(s.windows, oldest)
}

// bitFor returns the word and the mask of the bit for the message counter n.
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

// advance moves the replay window forward to a new highest message counter, and marks that counter as received. The
// skipped counters are marked as not received, because their bits may be left over from older messages.
func (w *replayWindow) advance(counter uint64) {
	if counter-w.highestCounter >= windowSize {
		clear(w.bits[:])
	} else {
		for skipped := w.highestCounter + 1; skipped < counter; skipped++ {
			word, bit := w.bitFor(skipped)
			*word &^= bit
		}
	}

	w.highestCounter = counter
	w.mark(counter)
}
