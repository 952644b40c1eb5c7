package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

// This file decides whether a Conn uses the NATS ports or WebSocket on the API port. nats.go always has a
// list of NATS addresses, and routeDialer gives it a connection of either kind. So a Conn can change its
// route at any reconnect, and keeps its subscriptions.

// transport chooses how a Conn reaches the servers: directly on their NATS ports, or over WebSocket. It is safe for
// concurrent use.
type transport struct {
	cfg     DialConfig
	routes  *routes
	direct  []string     // the URLs of NATS ports in cfg
	bridges []string     // host:port of the wss:// URLs in cfg
	book    *addressBook // has newer URLs than direct; may be nil

	failures atomic.Int32 // dials since a server was last reached
	probing  atomic.Bool

	mu            sync.Mutex
	directDials   context.Context // ends when the route changes to WebSocket
	cancelDirects context.CancelFunc
}

func newTransport(ctx context.Context, cfg DialConfig) (*transport, error) {
	t := &transport{cfg: cfg, routes: newRoutes(nil, "")}
	t.directDials, t.cancelDirects = context.WithCancel(context.WithoutCancel(ctx))
	for _, raw := range cfg.URLs {
		if !strings.HasPrefix(strings.TrimSpace(raw), "wss://") {
			t.direct = append(t.direct, raw)
			continue
		}
		u, err := url.Parse(strings.TrimSpace(raw))
		if err != nil || u.Hostname() == "" || u.User != nil || !slices.Contains([]string{"", "/", bus.WebSocketPath}, u.Path) {
			return nil, bus.E(bus.Invalid, "a WebSocket address must be wss://host:port%s", bus.WebSocketPath)
		}
		t.bridges = append(t.bridges, hostPort(u.Host))
	}
	if cfg.API != nil {
		t.routes = cfg.API.cluster.routes
		if book := cfg.API.cluster.book; book != nil && slices.Equal(book.initialNATS, cfg.URLs) && len(t.bridges) == 0 {
			t.book = book
		}
	}
	return t, nil
}

// serverURLs returns the server URLs to pass to nats.go. If only WebSocket addresses are configured, it returns a
// tls:// placeholder for each.
func (t *transport) serverURLs() (urls []string) {
	switch {
	case t.book != nil:
		return t.book.natsURLs()
	case len(t.direct) > 0:
		return slices.Clone(t.direct)
	}
	for _, address := range t.bridges {
		urls = append(urls, "tls://"+address)
	}
	return urls
}

// bridgeAddresses returns the host:port addresses at which the Conn may open a WebSocket to the servers.
func (t *transport) bridgeAddresses() (addresses []string) {
	if len(t.bridges) > 0 || t.cfg.API == nil {
		return t.bridges
	}
	apiURLs := t.cfg.API.cluster.urls()
	if !slices.ContainsFunc(slices.Concat(apiURLs, t.direct), isRemote) {
		return nil // no firewall stands between the programs of one machine
	}
	for _, u := range apiURLs {
		addresses = append(addresses, hostPort(u))
	}
	return addresses
}

// isRemote reports whether a URL may name another machine.
func isRemote(raw string) bool {
	u, err := url.Parse(strings.TrimSpace(raw))
	if err != nil {
		return true
	}
	ip, _ := netip.ParseAddr(u.Hostname())
	return u.Hostname() != "localhost" && !ip.IsLoopback()
}

func (t *transport) connectTimeout() time.Duration { return t.routes.stepTimeout(connectTimeout) }

func (t *transport) hasBothRoutes() bool { return len(t.direct) > 0 && len(t.bridgeAddresses()) > 0 }

func (t *transport) usesBridge() bool {
	return len(t.direct) == 0 || (t.routes.useBridge.Load() && len(t.bridgeAddresses()) > 0)
}

// hasOtherServers reports whether reconnecting could reach a different server. That is always true over WebSocket,
// because even a single address may be a load balancer.
func (t *transport) hasOtherServers() bool { return len(t.serverURLs()) > 1 || t.usesBridge() }

func (t *transport) dialBridge(ctx context.Context, first int) (net.Conn, error) {
	config, err := loadTLSConfig(t.cfg.TLS, t.cfg.CAFile)
	if len(t.bridges) == 0 {
		config, err = t.cfg.API.cluster.tlsConfig()
	}
	if err != nil {
		return nil, err
	}
	return t.routes.dialBridge(ctx, t.bridgeAddresses(), first, config)
}

// findRoute probes both the NATS ports and WebSocket, and makes later dials use one that works. The NATS ports get a
// head start. It returns an error only if no server can be reached; a server that refuses the user is still reachable.
func (t *transport) findRoute(ctx context.Context) error {
	probes := []func(context.Context) (net.Conn, error){t.probeDirect}
	if len(t.direct) == 0 {
		probes = nil
	}
	if len(t.bridgeAddresses()) > 0 {
		probes = append(probes, func(ctx context.Context) (net.Conn, error) { return t.dialBridge(ctx, 0) })
	}
	conn, winner, errs := dialFirst(ctx, headStart, probes)
	switch {
	case len(errs) == 1:
		return errs[0]
	case errs != nil:
		return errNoRoute(errs[0], errs[1])
	}
	_ = conn.Close()
	if len(probes) > 1 {
		t.setRoute(winner == 1)
	}
	return nil
}

// errNoRoute combines the errors from dialing the NATS ports (direct) and WebSocket (bridge) into one.
func errNoRoute(direct, bridge error) error {
	d := new(bus.Error)
	b := new(bus.Error)
	if !errors.As(direct, &d) || !errors.As(bridge, &b) {
		return direct
	}
	both := *d
	both.Msg += "; over WebSocket: " + b.Msg
	return &both
}

// probeDirect checks whether any server can be reached on its NATS port. It succeeds as soon as one presents a valid
// certificate. The returned connection is a dummy that should only be closed.
func (t *transport) probeDirect(ctx context.Context) (net.Conn, error) {
	config, err := loadTLSConfig(t.cfg.TLS, t.cfg.CAFile)
	if err != nil {
		return nil, err
	}
	urls := t.serverURLs()
	done := make(chan error, len(urls)+1)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if verify != nil {
			if err := verify(state); err != nil {
				return err
			}
		}
		done <- nil
		return nil
	}
	go func() {
		ctx, cancel := context.WithTimeout(ctx, t.connectTimeout())
		defer cancel()
		err := sys.CheckServers(ctx, urls, config)
		if e := new(bus.Error); errors.As(err, &e) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			e.Err = errors.Join(e.Err, os.ErrDeadlineExceeded)
		}
		done <- err
	}()
	if err := <-done; err != nil {
		return nil, err
	}
	conn, _ := net.Pipe()
	return conn, nil
}

func (t *transport) setRoute(useBridge bool) {
	if t.routes.useBridge.Load() != useBridge {
		t.cfg.Log.Info("another route to the servers is used", "websocket", useBridge)
	}
	t.routes.remember(&t.routes.useBridge, useBridge)
	if useBridge { // a dial that waits for a firewall need not run into its timeout
		t.mu.Lock()
		defer t.mu.Unlock()
		t.cancelDirects()
		t.directDials, t.cancelDirects = context.WithCancel(context.WithoutCancel(t.directDials))
	}
}

// routeDialer is the custom dialer of one nats.Conn. It connects either directly or over WebSocket. It relies on
// nats.go making one dial at a time.
type routeDialer struct {
	conn    *Conn
	direct  dialer
	bridged atomic.Bool // the last dial has opened a WebSocket
}

// Dial connects to a server, directly or over WebSocket, whichever is currently selected. Once dials to all servers
// have failed, it probes both routes in the background, so that failover between nodes never waits for the probe.
func (d *routeDialer) Dial(network, address string) (net.Conn, error) {
	t := d.conn.transport
	urls := t.serverURLs()
	index := slices.IndexFunc(urls, func(u string) bool { return strings.EqualFold(natsAddress(u), address) })
	if index < 0 && t.book != nil {
		return nil, errors.New("this address isn't listed in the profile") // nats.go has it from a server
	}
	round := len(urls)
	if t.usesBridge() {
		round = 1 // one dial tries all nodes
	}
	hasFailedRound := int(t.failures.Add(1)) > round
	if hasFailedRound && t.hasBothRoutes() && t.probing.CompareAndSwap(false, true) {
		go func() {
			defer t.probing.Store(false)
			_ = t.findRoute(d.conn.openCtx)
		}()
	}
	d.bridged.Store(false)
	t.mu.Lock()
	directDials := t.directDials
	t.mu.Unlock()
	if !t.usesBridge() {
		conn, err := d.direct.dialContext(directDials, network, address)
		if err == nil || !t.usesBridge() {
			return conn, err
		}
	}
	conn, err := t.dialBridge(d.conn.openCtx, max(index, 0))
	d.bridged.Store(err == nil)
	return conn, err
}

// SkipTLSHandshake tells nats.go that the connection of the last dial has TLS already.
func (d *routeDialer) SkipTLSHandshake() bool { return d.bridged.Load() }

// natsAddress returns the host:port that nats.go dials for a URL.
func natsAddress(raw string) string {
	raw = strings.TrimSpace(raw)
	if !strings.Contains(raw, "://") {
		raw = "tls://" + raw
	}
	u, err := url.Parse(raw)
	if err != nil {
		return ""
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4222"))
}

// Server returns the name of the connected server, and whether the connection uses WebSocket. The name is empty while
// disconnected.
func (c *Conn) Server() (name string, overWebSocket bool) {
	server := c.liveConn()
	return server.nc.ConnectedServerName(), server.dialer.bridged.Load()
}
