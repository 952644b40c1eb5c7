package api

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
	// anonIdleTimeout is how long an unauthenticated connection may be idle after a response.
	anonIdleTimeout = 10 * time.Second
)

// connLimiter limits the number of open HTTP connections, so that the process never runs out of file descriptors.
// Without free descriptors it could not even answer a load balancer. At the limit, it closes the oldest connection that
// has not yet carried a signed request. An address that opens many connections thus loses mostly its own, and a user
// has as long as possible to send a first request.
type connLimiter struct {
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
	anonElement *list.Element // its entry in connLimiter.anonymous; nil if it has a user
	idleTimer   *time.Timer
}

// newConnLimiter returns a connLimiter that allows limit connections. If limit is 0, it allows three quarters of the
// process's open file limit, but at most 16,384, because a connection needs 38 KB of memory.
func newConnLimiter(limit int, proxies []netip.Prefix) *connLimiter {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); limit == 0 && err == nil {
		limit = int(min(files.Cur*3/4, 1<<14)) //nolint:gosec // it fits
	}
	return &connLimiter{
		maxConns: limit, proxies: proxies, conns: map[net.Conn]*trackedConn{}, anonymous: list.New(),
		anonPerAddress: map[netip.Prefix]int{}, perUser: map[bus.UserKey]int{},
	}
}

// onConnState implements http.Server's ConnState.
func (d *connLimiter) onConnState(c net.Conn, s http.ConnState) {
	d.mu.Lock()
	defer d.mu.Unlock()
	g := d.conns[c]
	switch {
	case s == http.StateNew:
		d.addConn(c)
	case g == nil:
	case s == http.StateClosed: // the handlers report this for hijacked connections
		d.removeConn(g)
	case s == http.StateIdle && g.anonElement != nil:
		g.idleTimer = time.AfterFunc(anonIdleTimeout, func() { closeTCP(c) })
	case g.idleTimer != nil:
		g.idleTimer.Stop()
		g.idleTimer = nil
	}
}

// addConn adds a connection. The caller must hold mu.
func (d *connLimiter) addConn(c net.Conn) {
	from := parseAddress(c.RemoteAddr().String())
	g := &trackedConn{conn: c, network: rateLimitPrefix(from)}
	if d.anonPerAddress[g.network] >= maxAnonConnsPerAddress && !containsAddr(d.proxies, from) {
		d.evictOldest(func(o *trackedConn) bool { return o.network == g.network })
	}
	if len(d.conns) >= d.maxConns && !d.evictOldest(func(*trackedConn) bool { return true }) {
		go closeTCP(c) // all other connections have a user
	}
	d.conns[c], g.anonElement = g, d.anonymous.PushBack(g)
	addCount(d.anonPerAddress, g.network, 1)
}

// evictOldest closes the oldest unauthenticated connection that matches. The caller must hold mu.
func (d *connLimiter) evictOldest(match func(*trackedConn) bool) bool {
	for e := d.anonymous.Front(); e != nil; e = e.Next() {
		if g := e.Value.(*trackedConn); match(g) { //nolint:forcetypeassert // nothing else is in it
			d.removeConn(g)
			go closeTCP(g.conn)
			return true
		}
	}
	return false
}

// removeConn removes a connection. The caller must hold mu.
func (d *connLimiter) removeConn(g *trackedConn) {
	delete(d.conns, g.conn)
	d.removeAnonymous(g)
	if g.user != (bus.UserKey{}) {
		addCount(d.perUser, g.user, -1)
	}
	if g.idleTimer != nil {
		g.idleTimer.Stop()
	}
}

// removeAnonymous removes a connection from the unauthenticated list. The caller must hold mu.
func (d *connLimiter) removeAnonymous(g *trackedConn) {
	if g.anonElement != nil {
		d.anonymous.Remove(g.anonElement)
		addCount(d.anonPerAddress, g.network, -1)
		g.anonElement = nil
	}
}

func addCount[K comparable](counts map[K]int, k K, delta int) {
	if counts[k] += delta; counts[k] == 0 {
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

// connContext implements http.Server's ConnContext. It stores the connection for markAuthenticated.
func (d *connLimiter) connContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connContextKey{}, c)
}

// markAuthenticated records that a user has signed a request on this connection. It returns false if the
// user has too many connections, and the connection should be closed.
func (d *connLimiter) markAuthenticated(ctx context.Context, k bus.UserKey) bool {
	c, _ := ctx.Value(connContextKey{}).(net.Conn)
	d.mu.Lock()
	defer d.mu.Unlock()
	g := d.conns[c]
	if g == nil || g.user == k {
		return true
	}
	if d.perUser[k] >= maxConnsPerUser {
		return false
	}
	if g.user != (bus.UserKey{}) {
		addCount(d.perUser, g.user, -1)
	}
	d.removeAnonymous(g)
	addCount(d.perUser, k, 1)
	g.user = k
	return true
}
