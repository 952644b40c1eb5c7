package connevents

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
)

const (
	// retention is how long an event is kept after its last occurrence.
	retention = 7 * 24 * time.Hour
	// maxUsers, maxEventsPerKind and maxAnonymousEvents bound the memory to about 100 MB.
	maxUsers           = 10_000
	maxEventsPerKind   = 8
	maxAnonymousEvents = 50
)

// event aggregates the rejected logins, disconnects or permission violations that have the same eventKey.
type event struct {
	Kind bus.ConnectionEventKind `json:"kind"`
	connreport.Login
	Subject string    `json:"subject,omitempty"` // what a violation denied
	Detail  string    `json:"detail,omitempty"`
	Node    string    `json:"node"`
	Address string    `json:"address"`
	Client  string    `json:"client,omitempty"`
	Count   int       `json:"count"`
	First   time.Time `json:"first"`
	Last    time.Time `json:"last"`

	// LinkStart is set only for a leaf node's disconnect. It is when the connection was opened.
	LinkStart time.Time `json:"link_start,omitzero"`

	// A run is the series of occurrences since the last long pause.
	RunStart time.Time `json:"run_start"`
	RunCount int       `json:"run_count"`

	// These are set only in the copies that eventLog.find returns.
	Recovered bool      `json:"recovered,omitempty"` // the user has connected to this account since
	LastLogin time.Time `json:"last_login,omitzero"` // to this account or, failing that, to any

	lastLoginHere time.Time // to this account
	isOfOutsider  bool      // Scope.project has found that the user never belonged to the account
}

// eventKey is what the occurrences of an event have in common.
type eventKey struct {
	kind    bus.ConnectionEventKind
	login   connreport.Login
	subject string
	address string // only for an event without a user
}

func (e event) key() eventKey {
	key := eventKey{kind: e.Kind, login: e.Login, subject: e.Subject}
	if e.User == "" {
		key.address = e.Address
	}
	return key
}

func (e event) isSameAs(other event) bool { return e.key() == other.key() }

// isCurrent reports whether the problem behind e, a rejected login or a disconnect, may still be occurring. That is the
// case if it last occurred recently enough for its kind.
func (e event) isCurrent(now time.Time) bool {
	if !e.LinkStart.IsZero() { // the disconnect of a leaf node
		return now.Sub(e.Last) < linkWindow
	}

	// The user has connected since. Either the problem is fixed, or it affects another of the user's applications,
	// which would have retried soon.
	if e.Recovered {
		return now.Sub(e.Last) < recoveredWindow
	}

	// An application that a supervisor keeps restarting can pause for minutes between attempts.
	return now.Sub(e.Last) < AttentionWindow
}

// userHistory holds one user's events and logins.
type userHistory struct {
	events             []event
	lastLoginByAccount map[bus.AppAccount]time.Time // the last login to each account; "" stands for the rooms
	lastLoginAnywhere  time.Time
	changedAt          time.Time
}

// withRecovery returns e with LastLogin and Recovered filled in from the user's logins.
func (h *userHistory) withRecovery(e event) event {
	e.lastLoginHere = h.lastLoginByAccount[e.Account]
	e.LastLogin = e.lastLoginHere
	e.Recovered = e.LastLogin.After(e.Last)
	if e.LastLogin.IsZero() { // the application may have asked for the wrong account
		e.LastLogin = h.lastLoginAnywhere
	}
	return e
}

// eventLog holds the recent events of all users. It is safe for concurrent use.
type eventLog struct {
	mu         sync.Mutex
	users      map[string]*userHistory // by nkey; "" holds the rejections of clients that aren't a known user
	knownSince time.Time
}

func newEventLog(now time.Time) *eventLog {
	return &eventLog{users: map[string]*userHistory{}, knownSince: now}
}

// historyLocked returns the history of the user with this nkey, creating it if needed, and marks it as changed at now.
func (l *eventLog) historyLocked(nkey string, now time.Time) *userHistory {
	h := l.users[nkey]
	if h == nil {
		l.evictIfFullLocked()
		h = &userHistory{lastLoginByAccount: map[bus.AppAccount]time.Time{}}
		l.users[nkey] = h
	}
	if now.After(h.changedAt) {
		h.changedAt = now
	}
	return h
}

// evictIfFullLocked drops a tenth of the users once there are maxUsers. Users with only routine events go first, and
// among equals the least recently changed.
func (l *eventLog) evictIfFullLocked() {
	if len(l.users) < maxUsers {
		return
	}

	hasProblems := func(h *userHistory) int {
		return boolToInt(slices.ContainsFunc(h.events, func(e event) bool { return !isRoutine(e) }))
	}
	nkeys := slices.SortedFunc(maps.Keys(l.users), func(a, b string) int {
		historyA, historyB := l.users[a], l.users[b]
		return cmp.Or(cmp.Compare(hasProblems(historyA), hasProblems(historyB)), historyA.changedAt.Compare(historyB.changedAt))
	})

	for _, nkey := range nkeys[:maxUsers/10] {
		delete(l.users, nkey)
	}
}

func boolToInt(isTrue bool) int {
	if isTrue {
		return 1
	}
	return 0
}

// recordLogin records that a user has connected.
func (l *eventLog) recordLogin(nkey string, account bus.AppAccount, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	h := l.historyLocked(nkey, now)
	h.lastLoginByAccount[account] = now
	h.lastLoginAnywhere = now
}

// add records e.Count occurrences of an event at time e.Last. If the user already has a matching event (see isSameAs),
// they are merged into it.
func (l *eventLog) add(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()

	h := l.historyLocked(e.User, e.Last)
	e.First = e.Last // start as a new event with a new run (a series without a long pause)
	e.RunStart = e.Last
	e.RunCount = e.Count
	i := slices.IndexFunc(h.events, e.isSameAs)
	if i < 0 {
		h.insert(e)
		return
	}

	previous := h.withRecovery(h.events[i]) // fills in whether the user has connected since
	e.First = previous.First
	e.Count += previous.Count
	if previous.isCurrent(e.Last) { // no long pause, so the run of occurrences continues
		e.RunStart = previous.RunStart
		e.RunCount += previous.RunCount
	}
	if previous.Last.After(e.Last) { // the reports of several auth services arrive in any order
		e.Last = previous.Last
	}
	h.events[i] = e
}

// insert adds a new event to a user's history. If there are then too many of its kind, it drops the least useful one.
func (h *userHistory) insert(e event) {
	h.events = append(h.events, e)

	limit := maxEventsPerKind
	if e.User == "" { // logins with unknown credentials share one history
		limit = maxAnonymousEvents
	}
	sameKind := slices.DeleteFunc(slices.Clone(h.events), func(other event) bool { return other.Kind != e.Kind })
	if len(sameKind) <= limit {
		return
	}

	// Drop the oldest unimportant event: a routine disconnect, or a login failure that anybody could have caused
	// because its credential wasn't verified. If there is none, drop the oldest of the rest. Take it from the account with
	// the most events, so that a user's trouble in one account can't hide that in another.
	countByAccount := map[bus.AppAccount]int{}
	for _, other := range sameKind {
		countByAccount[other.Account]++
	}
	importance := func(e event) int { return boolToInt(!e.Unverified && !isRoutine(e)) }
	leastUseful := slices.MinFunc(sameKind, func(a, b event) int {
		return cmp.Or(cmp.Compare(importance(a), importance(b)),
			cmp.Compare(countByAccount[b.Account], countByAccount[a.Account]),
			a.Last.Compare(b.Last))
	})
	h.events = slices.DeleteFunc(h.events, leastUseful.isSameAs)
}

// merge adds the failed logins and disconnects that another node has recorded. knownSince is when that node's records
// begin. If that is earlier than the start of this log, the log now reaches back that far.
//
// The log also tracks each user's successful logins, to tell whether a problem is over. Those aren't sent separately,
// so merge infers them from two fields of each event. e.Last is when the event last occurred.
func (l *eventLog) merge(events []event, knownSince time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if !knownSince.IsZero() && knownSince.Before(l.knownSince) {
		l.knownSince = knownSince
	}

	for _, e := range events {
		user := l.historyLocked(e.User, e.Last)

		// e.Recovered says that the user has logged in to the event's account since. Record a login just after the
		// event, which is enough to give the same answer here.
		if e.Recovered && !user.lastLoginByAccount[e.Account].After(e.Last) {
			user.lastLoginByAccount[e.Account] = e.Last.Add(time.Millisecond)
		}

		// e.LastLogin is the user's last login to the event's account or, if there was none, to any account. We can't
		// tell which, so file it where it can't fake a recovery.
		switch {
		case e.LastLogin.After(e.Last) && e.LastLogin.After(user.lastLoginAnywhere): // after the event: don't claim that it was to this account
			user.lastLoginAnywhere = e.LastLogin
		case e.LastLogin.Before(e.Last) && e.LastLogin.After(user.lastLoginByAccount[e.Account]): // before the event: harmless under this account
			user.lastLoginByAccount[e.Account] = e.LastLogin
		}

		// Store the event, or combine it with our own record of it.
		e.Recovered = false // recomputed when the event is read
		if i := slices.IndexFunc(user.events, e.isSameAs); i >= 0 {
			user.events[i] = combine(user.events[i], e)
			continue
		}
		user.insert(e)
	}
}

// combine merges two nodes' records of the same event. Both may have seen the same occurrences, so it takes the larger
// count instead of the sum.
func combine(a, b event) event {
	if b.Last.After(a.Last) {
		a, b = b, a // make a the more recent one
	}

	a.Count = max(a.Count, b.Count)
	if b.First.Before(a.First) {
		a.First = b.First
	}

	// A run is a series of occurrences without a long pause. If b's run began earlier and was still going on when a's
	// began, they are the same run.
	if isSameRun := b.isCurrent(a.RunStart); isSameRun && b.RunStart.Before(a.RunStart) {
		a.RunStart = b.RunStart
		a.RunCount = max(a.RunCount, b.RunCount)
	}
	return a
}

// find returns the unexpired events that match, newest first, and the time since which events are known.
func (l *eventLog) find(now time.Time, match func(event) bool) (events []event, knownSince time.Time) {
	l.mu.Lock()
	for _, h := range l.users {
		for _, e := range h.events {
			e = h.withRecovery(e)
			if now.Sub(e.Last) < retention && match(e) {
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
