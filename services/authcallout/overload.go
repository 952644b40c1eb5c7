package main

import (
	"context"
	"net/url"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/authcallout/internal/overload"
)

// testLoginTimeout limits each step of a test login.
const testLoginTimeout = 2 * time.Second

// watchOverload starts watching the local nats-server for a reconnect storm, and registers the metrics about that. It
// runs in the background until stop is called.
func (p *process) watchOverload(ctx context.Context) (stop func()) {
	port := nats.DefaultPort
	if u, err := url.Parse(p.cfg.natsURL); err == nil && u.Port() != "" {
		port, _ = strconv.Atoi(u.Port()) // Parse accepts only digits
	}

	p.registry.MustRegister(newGaugeFunc("unibus_auth_pacing_rate",
		"Limit on new client connections per second that the node has requested because it is overloaded, or 0 if there is none. "+
			"The limit only takes effect on nodes with nftables.", func() float64 { return float64(p.overload.Rate()) }))
	p.registry.MustRegister(newGaugeFunc("unibus_auth_overloaded",
		"1 while clients are connecting faster than the node can log them in, and until it has recovered. It is also set if pacing is off.",
		func() float64 {
			if p.overload.IsOverloaded() {
				return 1
			}
			return 0
		}))

	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		p.overload.Run(ctx, overload.Config{
			ProcNet: os.DirFS(overload.ProcNet), Port: port, MaxRate: p.cfg.pacingRate, Dir: p.cfg.stateDir, Log: p.log,
			LogIn: func() { p.makeTestLogin(ctx) }, // called to measure how long a login takes
		})
	})
	return func() {
		cancel()
		watcher.Wait()
	}
}

// makeTestLogin makes requests that wait in the same queues of nats-server as a client's login does. Only the time that
// it takes matters, so it ignores all results and errors.
func (p *process) makeTestLogin(ctx context.Context) {
	// Wait for a handshake, on a connection that doesn't reconnect.
	options := p.connSettings(authSeedFile, "test login", 0 /* default ping interval */)
	options.Once = true // don't retry if the attempt fails
	options.Lost = nil  // closing this connection must not restart the service
	options.Timeout = testLoginTimeout
	nc, err := sys.Connect(options)
	if err != nil {
		return
	}
	nc.Close()

	if !p.hasConns.Load() { // the service's other connections don't exist yet
		return
	}

	ctx, cancel := context.WithTimeout(ctx, testLoginTimeout)
	defer cancel()

	// Send the local server a request, which waits behind the authorization requests that it has yet to send.
	if p.ctrlConn.IsConnected() {
		sys.AnyResponds(ctx, p.ctrlConn, []string{p.cfg.node})
	}

	// Flush each auth connection, which waits behind the authorization responses that the server has yet to verify.
	for _, authConn := range p.authConns {
		if authConn.IsConnected() {
			_ = authConn.FlushWithContext(ctx)
		}
	}
}
