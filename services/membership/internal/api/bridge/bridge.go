// Package bridge lets NATS clients connect over WebSocket on the API port, by relaying them to the node's nats-server.
//
// nats-server sees an ordinary TLS client, so the auth callout checks each login and a revocation closes the connection. The
// server's own WebSocket listener stays disabled.
//
// The API port may be exposed to more networks than the NATS port, so the bridge is stricter than the server. Until login
// succeeds, it forwards only one CONNECT with known fields and one PING. Service and operator identities can't log in this
// way. After login, a client can publish and subscribe, but can't log in again.
//
// Messages are streamed through fixed-size buffers, so memory use is bounded by the number of connections.
package bridge

import (
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

const (
	// loginTimeout limits the time from the upgrade to the end of the login.
	loginTimeout = 5 * time.Second
	// maxPendingLogins limits the connections that have not logged in yet.
	maxPendingLogins = 256
)

// Reasons for rejecting a connection, as used in metrics and logs.
const (
	refusedFull     = "full"
	refusedServer   = "server"
	refusedEvicted  = "evicted"
	refusedTimeout  = "timeout"
	refusedSize     = "size"
	refusedProtocol = "protocol"
	refusedLogin    = "login"
	refusedNoUser   = "no_user"
)

// Config configures a Bridge.
type Config struct {
	Server         string                         // host:port of the node's nats-server
	Roots          func() (*x509.CertPool, error) // the CAs of its certificate
	MaxConnections int
	Log            *slog.Logger
	Metrics        prometheus.Registerer
}

// Peer is what the API knows about the sender of an upgrade request.
type Peer struct {
	Address netip.Addr
	Network netip.Prefix // the addresses that count as one sender
	// Admit is called after nats-server has accepted the client's credential. It reports whether that belongs to a
	// user, as opposed to a service or an operator. If not, the connection is rejected.
	Admit func(access.Credential) (user bus.UserKey, ok bool)
	// OnClose is called when an upgraded connection has ended.
	OnClose func()
}

// Bridge holds the WebSocket connections of a node. It is safe for concurrent use.
type Bridge struct {
	cfg          Config
	loginTimeout time.Duration
	refused      *prometheus.CounterVec
	draining     atomic.Bool
	running      sync.WaitGroup

	mu            sync.Mutex
	sessions      map[*session]struct{}
	pendingLogins []*session // the sessions that have not logged in yet, oldest first
}

// New returns a Bridge without connections, and registers its metrics.
func New(cfg Config) *Bridge {
	b := &Bridge{cfg: cfg, loginTimeout: loginTimeout, sessions: map[*session]struct{}{}}

	metrics := promauto.With(cfg.Metrics)
	b.refused = metrics.NewCounterVec(prometheus.CounterOpts{
		Name: "unibus_websocket_refused_total",
		Help: "WebSocket connections rejected or closed. The reason is full (connection limit), evicted (too many pending logins), " +
			"timeout, size, protocol, login, no_user (an operator or service key was used) or server.",
	}, []string{"reason"})
	for _, reason := range []string{
		refusedFull, refusedServer, refusedEvicted, refusedTimeout, refusedSize, refusedProtocol, refusedLogin, refusedNoUser,
	} {
		b.refused.WithLabelValues(reason) // exports the counter at zero
	}

	gauge := func(name, help string, count func() int) {
		metrics.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			b.mu.Lock()
			defer b.mu.Unlock()
			return float64(count())
		})
	}
	gauge("unibus_websocket_connections", "Authenticated WebSocket connections. All WebSocket metrics are absent if WebSocket is disabled.",
		func() int { return len(b.sessions) - len(b.pendingLogins) })
	gauge("unibus_websocket_logins", "WebSocket connections that have not logged in yet.", func() int { return len(b.pendingLogins) })
	gauge("unibus_websocket_max_connections", "Maximum number of WebSocket connections on this node.", func() int { return cfg.MaxConnections })
	return b
}

// Open upgrades an HTTP request to a WebSocket and relays it to nats-server in the background. The caller must have
// checked the request's Origin. If err is nil, Open has written the response, and upgraded reports whether the
// handshake succeeded. Otherwise the caller must respond.
func (b *Bridge) Open(w http.ResponseWriter, r *http.Request, peer Peer) (upgraded bool, err error) {
	s := newSession(context.WithoutCancel(r.Context()), b, peer)
	if err := b.add(s); err != nil {
		s.cancel(nil)
		return false, err
	}
	// Connect to the server before upgrading, so that a failure can be a 503, after which the client can try another
	// node.
	if err := s.dialServer(); err != nil {
		b.remove(s)
		b.refused.WithLabelValues(cmp.Or(s.rejectionReason(nil), refusedServer)).Inc()
		return false, bus.E(bus.Unavailable, "the NATS server of this node does not answer")
	}

	// InsecureSkipVerify skips only the library's Origin check, which the caller has made.
	ws, err := websocket.Accept(hijacker{w, s}, r, &websocket.AcceptOptions{InsecureSkipVerify: true})
	if err != nil {
		b.remove(s)
		return false, nil // Accept has sent the error
	}

	go func() {
		defer b.remove(s)
		defer peer.OnClose()
		s.run(ws)
	}()
	return true, nil
}

// Drain rejects new connections, and tells clients to move to another node, as nats-server does in lame duck mode.
func (b *Bridge) Drain() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.draining.Store(true)
	for s := range b.sessions {
		if s.isLoggedIn {
			s.interruptServerRead() // wakes the session, which then sends its client the lame duck INFO
		}
	}
}

// Close closes all connections, and waits until their goroutines have finished.
func (b *Bridge) Close() {
	b.mu.Lock()
	b.draining.Store(true)
	for s := range b.sessions {
		s.cancel(nil)
	}
	b.mu.Unlock()
	b.running.Wait()
}
