package connlimit

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// responseTimeout is how long a login waits for the servers, after which one that has not responded counts as dead.
	responseTimeout = 500 * time.Millisecond
	// maxLimitAge is how long the limits that a server has declared are trusted. A reload changes them without any event.
	maxLimitAge = 2 * time.Second
	// refreshAge is the age of a server's limits at which a login requests them again in the background, so that no login has to
	// wait for them in a storm.
	refreshAge = maxLimitAge / 4
)

// Login is a client that may use an application account, if there is a free connection slot for it.
type Login struct {
	Client
	Holder
	UserLimit int // of the user's grant; 0: none
	IsLeaf    bool
}

// Limiter decides which logins get a connection slot. It is safe for concurrent use.
type Limiter struct {
	ping func() // asks all servers for a response

	mu              sync.Mutex
	servers         map[string]*server // by ID
	reservations    []reservation      // oldest first
	responseCount   uint64             // how many have arrived
	nextResponse    chan struct{}      // closed when another arrives
	pingedAt        time.Time
	isPingScheduled bool
	fullAt          time.Time // when a login last found no free slot
}

// New returns a Limiter that knows no connection. Call Watch, and tell it of each connection that opens or closes.
func New() *Limiter {
	return &Limiter{ping: func() {}, servers: map[string]*server{}, nextResponse: make(chan struct{})}
}

// TryAdmit reserves a connection slot for a login, if recent information shows that one is free. It never waits. If it
// returns false, call Admit.
func (l *Limiter) TryAdmit(login Login) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	age := time.Since(l.ensureServer(login.Server).limitsCheckedAt) // of what is known about the server's limits
	if age > refreshAge {
		l.schedulePing()
	}
	return age <= maxLimitAge && l.tryReserve(login) == Fits
}

// Admit reserves a connection slot for a login, or says why there is none.
//
// The counts may include connections of a dead server, which never reports that they have closed. So before rejecting a
// login, Admit pings the servers to see which are alive. It waits for half a second at most, or until ctx is canceled.
func (l *Limiter) Admit(ctx context.Context, login Login) Verdict {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	l.mu.Lock()
	defer l.mu.Unlock()

	// Ping all servers. Responses are numbered as they arrive, and each server's lastResponse is the number of its
	// latest. For example, if 7 have arrived so far, a server with lastResponse 8 or higher has responded since this
	// ping.
	countBeforePing := l.responseCount
	l.schedulePing()

	// Once the login's own server has reported its limits, decide as soon as a slot is free or all relevant servers
	// have responded.
	for ctx.Err() == nil {
		if hasFreshLimits := l.ensureServer(login.Server).lastLimitsResponse > countBeforePing; hasFreshLimits {
			if verdict := l.tryReserve(login); verdict == Fits || len(l.awaitedServers(login, countBeforePing)) == 0 {
				return verdict
			}
		}
		l.waitForResponse(ctx) // releases mu while it waits
	}

	// Time is up. Mark the servers that haven't responded as silent, so that tryReserve doesn't count their
	// connections.
	for _, s := range l.awaitedServers(login, countBeforePing) {
		s.isSilent = true
	}
	return l.tryReserve(login)
}

// waitForResponse releases mu until a server responds, or ctx is canceled.
func (l *Limiter) waitForResponse(ctx context.Context) {
	next := l.nextResponse
	l.mu.Unlock()
	defer l.mu.Lock()
	select {
	case <-next:
	case <-ctx.Done():
	}
}

// awaitedServers returns the servers whose connections count against a login, and that have not responded since
// l.responseCount had the value sinceCount. The caller must hold mu.
func (l *Limiter) awaitedServers(login Login, sinceCount uint64) (awaited []*server) {
	for _, s := range l.servers {
		if !s.isSilent && s.byAccount[login.Account] > 0 && s.lastResponse <= sinceCount {
			awaited = append(awaited, s)
		}
	}
	return awaited
}

// tryReserve decides from what is known now whether a login fits into the connection limits, and reserves a slot for it
// if so. The caller must hold mu.
func (l *Limiter) tryReserve(login Login) Verdict {
	l.expireReservations()
	loginServer := l.ensureServer(login.Server)
	// The login may already have a slot for the same user and account, because another auth service has admitted it.
	// Rejecting it now would close a connected client.
	if existing, hasSlot := loginServer.slots[login.ID]; hasSlot && existing.holder == login.Holder {
		return Fits
	}

	// Reject a leaf node if the server has reported its limits, and allows no leaf nodes in this account.
	if login.IsLeaf && loginServer.accountLimits != nil && !slices.Contains(loginServer.leafAccounts, login.Account) {
		return NoLeaves
	}

	// Collect each server's number of connections for this account and this user. A silent server has failed to
	// respond, and may be dead.
	usage := make([]serverUsage, 0, len(l.servers))
	for _, s := range l.servers {
		usage = append(usage, serverUsage{
			account: s.byAccount[login.Account], user: s.byHolder[login.Holder],
			isSilent: s.isSilent && s != loginServer, // the server that asks about this login is alive
		})
	}

	verdict := decide(counts{account: loginServer.accountLimits[login.Account].Connections, user: login.UserLimit}, usage)
	if verdict == Fits {
		l.reserve(login)
	} else {
		l.fullAt = time.Now() // when a login last hit a limit
	}
	return verdict
}

// WasFullSince reports whether a login has hit a connection limit after t.
func (l *Limiter) WasFullSince(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.fullAt.After(t)
}
