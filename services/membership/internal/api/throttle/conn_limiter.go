package throttle

import (
	"container/list"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"unibus.internal/bus"
)

const (
	// maxAnonConnsPerAddress limits the unauthenticated connections from one address. It does not apply to
	// load balancers. maxConnsPerUser limits the connections of one user, from all addresses.
	maxAnonConnsPerAddress = 2048
	maxConnsPerUser        = 512
	// maxDefaultConns caps the limit that is derived from the number of open files.
	maxDefaultConns = 1 << 14
	// anonIdleTimeout is how long an unauthenticated connection may be idle after a response.
	anonIdleTimeout = 10 * time.Second
)

// ConnLimiter limits the number of open HTTP connections, so that the process never runs out of file descriptors.
// Without free descriptors it could not even answer a load balancer. At the limit, it closes the oldest connection that
// has not yet carried a signed request. An address that opens many connections thus loses mostly its own, and a user
// has as long as possible to send a first request.
type ConnLimiter struct {
	maxConns int
	proxies  []netip.Prefix

	mu             sync.Mutex
	conns          map[net.Conn]*trackedConn
	anonymous      *list.List           // connections without a user, the oldest first
	anonPerAddress map[netip.Prefix]int // number of unauthenticated connections per address
	perUser        map[bus.UserKey]int
}

// trackedConn is an open connection, authenticated or not.
type trackedConn struct {
	conn        net.Conn
	network     netip.Prefix
	user        bus.UserKey   // the user who has signed a request on it; zero: none
	anonElement *list.Element // its entry in ConnLimiter.anonymous; nil if it has a user
	idleTimer   *time.Timer
}

// NewConnLimiter returns a ConnLimiter that allows limit connections. If limit is 0, it allows three quarters of the
// process's open file limit, but at most 16,384, because a connection needs 38 KB of memory.
func NewConnLimiter(limit int, proxies []netip.Prefix) *ConnLimiter {
	var fileLimit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &fileLimit); limit == 0 && err == nil {
		limit = int(min(fileLimit.Cur*3/4, maxDefaultConns))
	}

	return &ConnLimiter{
		maxConns: limit, proxies: proxies, conns: map[net.Conn]*trackedConn{}, anonymous: list.New(),
		anonPerAddress: map[netip.Prefix]int{}, perUser: map[bus.UserKey]int{},
	}
}

// OnConnState implements http.Server's ConnState. It tracks connections as they open and close, and closes an
// unauthenticated connection that stays idle for anonIdleTimeout.
func (l *ConnLimiter) OnConnState(c net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()

	tracked := l.conns[c]
	switch {
	case state == http.StateNew:
		l.addConn(c)
	case tracked == nil: // already evicted or removed
	case state == http.StateClosed: // the handlers report this for hijacked connections
		l.removeConn(tracked)
	case state == http.StateIdle && tracked.anonElement != nil: // idle and unauthenticated
		tracked.idleTimer = time.AfterFunc(anonIdleTimeout, func() { closeTCP(c) })
	case tracked.idleTimer != nil: // in use again
		tracked.idleTimer.Stop()
		tracked.idleTimer = nil
	}
}

// addConn starts tracking a new connection as unauthenticated. If its address or the whole server is at its limit,
// addConn first closes an older unauthenticated connection. The caller must hold mu.
func (l *ConnLimiter) addConn(c net.Conn) {
	from := parseAddress(c.RemoteAddr().String())
	tracked := &trackedConn{conn: c, network: NetworkOf(from)}

	// Trusted proxies carry many clients, so the limit per address doesn't apply to them.
	if l.anonPerAddress[tracked.network] >= maxAnonConnsPerAddress && !containsAddr(l.proxies, from) {
		l.evictOldest(func(o *trackedConn) bool { return o.network == tracked.network })
	}
	if len(l.conns) >= l.maxConns && !l.evictOldest(func(*trackedConn) bool { return true }) {
		go closeTCP(c) // all other connections are authenticated, so close the new one
	}

	l.conns[c] = tracked
	tracked.anonElement = l.anonymous.PushBack(tracked)
	addCount(l.anonPerAddress, tracked.network, 1)
}

// evictOldest closes the oldest unauthenticated connection that matches, and reports whether there was one. The caller
// must hold mu.
func (l *ConnLimiter) evictOldest(match func(*trackedConn) bool) bool {
	for e := l.anonymous.Front(); e != nil; e = e.Next() {
		if tracked := e.Value.(*trackedConn); match(tracked) {
			l.removeConn(tracked)
			go closeTCP(tracked.conn)
			return true
		}
	}
	return false
}

// removeConn stops tracking a connection, without closing it. The caller must hold mu.
func (l *ConnLimiter) removeConn(tracked *trackedConn) {
	delete(l.conns, tracked.conn)
	l.removeAnonymous(tracked)
	if tracked.user != (bus.UserKey{}) {
		addCount(l.perUser, tracked.user, -1)
	}
	if tracked.idleTimer != nil {
		tracked.idleTimer.Stop()
	}
}

// removeAnonymous removes a connection from the unauthenticated list. The caller must hold mu.
func (l *ConnLimiter) removeAnonymous(tracked *trackedConn) {
	if tracked.anonElement != nil {
		l.anonymous.Remove(tracked.anonElement)
		addCount(l.anonPerAddress, tracked.network, -1)
		tracked.anonElement = nil
	}
}

// addCount adds delta to counts[k], and deletes the entry when it reaches 0.
func addCount[K comparable](counts map[K]int, k K, delta int) {
	counts[k] += delta
	if counts[k] == 0 {
		delete(counts, k)
	}
}

// closeTCP closes the TCP connection without a TLS close message, which could block.
func closeTCP(c net.Conn) {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	_ = c.Close()
}

type connContextKey struct{}

// ConnContext implements http.Server's ConnContext. It stores the connection for MarkAuthenticated.
func (l *ConnLimiter) ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connContextKey{}, c)
}

// ConnOf returns the connection that ConnContext has stored in a request's context, or nil.
func ConnOf(ctx context.Context) net.Conn {
	c, _ := ctx.Value(connContextKey{}).(net.Conn)
	return c
}

// MarkAuthenticated records that the user with this key has authenticated on the connection in ctx, which protects the
// connection from eviction. It returns false if the user has too many connections, and this one should be closed.
func (l *ConnLimiter) MarkAuthenticated(ctx context.Context, key bus.UserKey) bool {
	c := ConnOf(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()

	tracked := l.conns[c]
	if tracked == nil || tracked.user == key {
		return true
	}
	if l.perUser[key] >= maxConnsPerUser {
		return false
	}

	// The connection counts only for its latest user.
	if tracked.user != (bus.UserKey{}) {
		addCount(l.perUser, tracked.user, -1)
	}
	l.removeAnonymous(tracked)
	addCount(l.perUser, key, 1)
	tracked.user = key
	return true
}
