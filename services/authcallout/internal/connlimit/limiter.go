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

// Login is a client that may use an application account, if there is a place for it.
type Login struct {
	Client
	Holder
	UserLimit int // of the user's grant; 0: none
	IsLeaf    bool
}

// Limiter decides which logins have a place. It is safe for concurrent use.
type Limiter struct {
	ping func() // asks all servers for a response

	mu              sync.Mutex
	servers         map[string]*server // by ID
	reservations    []reservation      // oldest first
	responses       uint64             // how many have arrived
	nextResponse    chan struct{}      // closed when another arrives
	pingedAt        time.Time
	isPingScheduled bool
	fullAt          time.Time // when a login last found no place
}

// New returns a Limiter that knows no connection. Call Watch, and tell it of each connection that opens or closes.
func New() *Limiter {
	return &Limiter{ping: func() {}, servers: map[string]*server{}, nextResponse: make(chan struct{})}
}

// TryAdmit takes a place for a login if what is known shows that there is one. It never waits. If it returns false, call Admit.
func (l *Limiter) TryAdmit(login Login) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	age := time.Since(l.ensureServer(login.Server).respondedAt)
	if age > refreshAge {
		l.schedulePing()
	}
	return age <= maxLimitAge && l.takePlace(login) == Fits
}

// Admit takes a place for a login, or says why there is none. A dead server reports no end of its connections, so Admit keeps
// nobody out before it has asked which servers are alive. It waits for them for half a second at most, or until ctx ends.
func (l *Limiter) Admit(ctx context.Context, login Login) Verdict {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.responses
	l.schedulePing()
	for ctx.Err() == nil {
		if knowsLimit := l.ensureServer(login.Server).lastResponse > before; knowsLimit {
			if v := l.takePlace(login); v == Fits || len(l.awaitedServers(login, before)) == 0 {
				return v
			}
		}
		l.waitForResponse(ctx)
	}
	for _, s := range l.awaitedServers(login, before) {
		s.isSilent = true
	}
	return l.takePlace(login)
}

// waitForResponse releases mu until a server responds, or ctx ends.
func (l *Limiter) waitForResponse(ctx context.Context) {
	next := l.nextResponse
	l.mu.Unlock()
	defer l.mu.Lock()
	select {
	case <-next:
	case <-ctx.Done():
	}
}

// awaitedServers returns the servers whose connections count against a login, and that have not responded since l.responses
// had the value responses. The caller must hold mu.
func (l *Limiter) awaitedServers(login Login, responses uint64) (awaited []*server) {
	for _, s := range l.servers {
		if !s.isSilent && s.byAccount[login.Account] > 0 && s.lastResponse <= responses {
			awaited = append(awaited, s)
		}
	}
	return awaited
}

// takePlace decides about a login from what is known now, and reserves its place if it fits. The caller must hold mu.
func (l *Limiter) takePlace(login Login) Verdict {
	l.expireReservations()
	own := l.ensureServer(login.Server)
	// Another auth service may have admitted this very login. To close it now would evict a client.
	if p, hasPlace := own.places[login.ID]; hasPlace && p.holder == login.Holder {
		return Fits
	}
	if login.IsLeaf && own.declared != nil && !slices.Contains(own.leafAccounts, login.Account) {
		return NoLeaves
	}
	usage := make([]serverUsage, 0, len(l.servers))
	for _, s := range l.servers {
		usage = append(usage, serverUsage{
			counts:   counts{account: s.byAccount[login.Account], user: s.byHolder[login.Holder]},
			isSilent: s.isSilent && s != own, // the server that asks about this login is alive
		})
	}
	v := decide(counts{account: own.declared[login.Account].Connections, user: login.UserLimit}, usage)
	if v == Fits {
		l.reserve(login)
	} else {
		l.fullAt = time.Now()
	}
	return v
}

// WasFullSince reports whether a login has hit a connection limit after t.
func (l *Limiter) WasFullSince(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.fullAt.After(t)
}
