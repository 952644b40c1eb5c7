package connevents

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/connreport"
)

const (
	// retention is how long an event is kept after its last occurrence.
	retention = 7 * 24 * time.Hour
	// maxUsers, maxEventsPerKind and maxEventsOfNobody bound the memory to about 50 MB.
	maxUsers          = 10_000
	maxEventsPerKind  = 8
	maxEventsOfNobody = 50
)

// event stands for the refusals or disconnects that have the same Kind and Login. Those of no user also have the same Address.
type event struct {
	Kind bus.ConnectionEventKind `json:"kind"`
	connreport.Login
	Detail  string    `json:"detail,omitempty"`
	Node    string    `json:"node"`
	Address string    `json:"address"`
	Client  string    `json:"client,omitempty"`
	Count   int       `json:"count"`
	First   time.Time `json:"first"`
	Last    time.Time `json:"last"`

	// LinkStart is set only for the disconnect of a leaf node, and says when its last link began.
	LinkStart time.Time `json:"link_start,omitzero"`

	// A run is the occurrences since the last long pause.
	RunStart time.Time `json:"run_start"`
	RunCount int       `json:"run_count"`

	// These are set only in the copies that the ledger returns.
	Recovered bool      `json:"recovered,omitempty"`
	LastLogin time.Time `json:"last_login,omitzero"` // to this account; if there was none, to any
}

func (e event) isSameAs(other event) bool {
	return e.Kind == other.Kind && e.Login == other.Login && (e.User != "" || e.Address == other.Address)
}

// isCurrent reports whether what e stands for may still be going on. A program that its supervisor restarts can pause for minutes
// between two attempts. If the user has connected since, the fault was either mended or is that of another of its programs, which
// would soon have tried again.
func (e event) isCurrent(now time.Time) bool {
	if !e.LinkStart.IsZero() {
		return now.Sub(e.Last) < linkWindow
	}
	if e.Recovered {
		return now.Sub(e.Last) < recoveredWindow
	}
	return now.Sub(e.Last) < AttentionWindow
}

// history is what the ledger has about one user.
type history struct {
	events      []event
	connectedAt map[bus.AppAccount]time.Time // the last login to each account; "" stands for the rooms
	lastLogin   time.Time
	changedAt   time.Time
}

func (h *history) withRecovery(e event) event {
	e.LastLogin = h.connectedAt[e.Account]
	e.Recovered = e.LastLogin.After(e.Last)
	if e.LastLogin.IsZero() { // the program may have named the wrong account
		e.LastLogin = h.lastLogin
	}
	return e
}

// ledger holds the events. It is safe for concurrent use.
type ledger struct {
	mu         sync.Mutex
	users      map[string]*history // by nkey; "" has the refusals of clients that are no user
	knownSince time.Time
}

func newLedger(now time.Time) *ledger { return &ledger{users: map[string]*history{}, knownSince: now} }

func (l *ledger) historyLocked(nkey string, now time.Time) *history {
	h := l.users[nkey]
	if h == nil {
		l.makeRoomLocked()
		h = &history{connectedAt: map[bus.AppAccount]time.Time{}}
		l.users[nkey] = h
	}
	if now.After(h.changedAt) {
		h.changedAt = now
	}
	return h
}

// makeRoomLocked forgets a tenth of the users if there are too many, first those to whom nothing has happened.
func (l *ledger) makeRoomLocked() {
	if len(l.users) < maxUsers {
		return
	}
	trouble := func(h *history) int {
		return count(slices.ContainsFunc(h.events, func(e event) bool { return !isRoutine(e) }))
	}
	nkeys := slices.SortedFunc(maps.Keys(l.users), func(a, b string) int {
		x, y := l.users[a], l.users[b]
		return cmp.Or(cmp.Compare(trouble(x), trouble(y)), x.changedAt.Compare(y.changedAt))
	})
	for _, nkey := range nkeys[:maxUsers/10] {
		delete(l.users, nkey)
	}
}

func count(isTrue bool) int {
	if isTrue {
		return 1
	}
	return 0
}

// noteLogin records that a user has connected.
func (l *ledger) noteLogin(nkey string, account bus.AppAccount, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.historyLocked(nkey, now)
	h.connectedAt[account] = now
	h.lastLogin = now
}

// add records e.Count occurrences at e.Last.
func (l *ledger) add(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.historyLocked(e.User, e.Last)
	e.First = e.Last
	e.RunStart = e.Last
	e.RunCount = e.Count
	i := slices.IndexFunc(h.events, e.isSameAs)
	if i < 0 {
		h.insert(e)
		return
	}
	before := h.withRecovery(h.events[i])
	e.First = before.First
	e.Count += before.Count
	if before.isCurrent(e.Last) {
		e.RunStart = before.RunStart
		e.RunCount += before.RunCount
	}
	if before.Last.After(e.Last) { // the reports of several auth services arrive in any order
		e.Last = before.Last
	}
	h.events[i] = e
}

// insert adds a new event, and makes room for it. What anybody can cause, and what is routine, goes first.
func (h *history) insert(e event) {
	h.events = append(h.events, e)
	limit := maxEventsPerKind
	if e.User == "" {
		limit = maxEventsOfNobody
	}
	sameKind := slices.DeleteFunc(slices.Clone(h.events), func(other event) bool { return other.Kind != e.Kind })
	if len(sameKind) <= limit {
		return
	}
	worth := func(e event) int { return count(!e.Unverified && !isRoutine(e)) }
	least := slices.MinFunc(sameKind, func(a, b event) int { return cmp.Or(cmp.Compare(worth(a), worth(b)), a.Last.Compare(b.Last)) })
	h.events = slices.DeleteFunc(h.events, least.isSameAs)
}

// merge adds what another node knows. Both may have seen the same occurrences, so the counts do not add up.
func (l *ledger) merge(events []event, knownSince time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !knownSince.IsZero() && knownSince.Before(l.knownSince) {
		l.knownSince = knownSince
	}
	for _, e := range events {
		h := l.historyLocked(e.User, e.Last)
		if e.Recovered && !h.connectedAt[e.Account].After(e.Last) {
			h.connectedAt[e.Account] = e.Last.Add(time.Millisecond)
		}
		switch {
		case e.LastLogin.After(e.Last) && e.LastLogin.After(h.lastLogin):
			h.lastLogin = e.LastLogin
		case e.LastLogin.Before(e.Last) && e.LastLogin.After(h.connectedAt[e.Account]):
			h.connectedAt[e.Account] = e.LastLogin
		}
		e.Recovered = false
		if i := slices.IndexFunc(h.events, e.isSameAs); i >= 0 {
			h.events[i] = combine(h.events[i], e)
			continue
		}
		h.insert(e)
	}
}

func combine(a, b event) event {
	if b.Last.After(a.Last) {
		a, b = b, a
	}
	a.Count = max(a.Count, b.Count)
	if b.First.Before(a.First) {
		a.First = b.First
	}
	if isSameRun := b.isCurrent(a.RunStart); isSameRun && b.RunStart.Before(a.RunStart) {
		a.RunStart = b.RunStart
		a.RunCount = max(a.RunCount, b.RunCount)
	}
	return a
}

// find returns the events that match, the newest first, and since when events are known.
func (l *ledger) find(now time.Time, match func(event) bool) (events []event, knownSince time.Time) {
	l.mu.Lock()
	for _, h := range l.users {
		for _, e := range h.events {
			if e = h.withRecovery(e); now.Sub(e.Last) < retention && match(e) {
				events = append(events, e)
			}
		}
	}
	knownSince = l.knownSince
	l.mu.Unlock()
	slices.SortFunc(events, func(a, b event) int {
		return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.User, b.User), cmp.Compare(a.Reason, b.Reason))
	})
	if oldest := now.Add(-retention); knownSince.Before(oldest) {
		knownSince = oldest
	}
	return events, knownSince
}
