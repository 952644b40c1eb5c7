package main

import (
	"context"
	"net/url"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/sys"
	"unibus.internal/services/authcallout/internal/overload"
)

// testLoginTimeout limits each step of a test login.
const testLoginTimeout = 2 * time.Second

// watchOverload watches the local nats-server for a reconnect storm until stop is called.
func (p *process) watchOverload(ctx context.Context) (stop func()) {
	port := nats.DefaultPort
	if u, err := url.Parse(p.cfg.natsURL); err == nil && u.Port() != "" {
		port, _ = strconv.Atoi(u.Port()) // Parse accepts only digits
	}
	p.reg.MustRegister(newGaugeFunc("unibus_auth_pacing_rate",
		"Limit on new client connections per second that the node has requested because it is overloaded, or 0 if there is none. "+
			"The limit only takes effect on nodes with nftables.", func() float64 { return float64(p.overload.Rate()) }))
	p.reg.MustRegister(newGaugeFunc("unibus_auth_overloaded",
		"1 while clients are connecting faster than the node can log them in, and until it has recovered. It is also set if pacing is off.",
		func() float64 {
			if p.overload.IsOverloaded() {
				return 1
			}
			return 0
		}))
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		p.overload.Run(ctx, overload.Config{
			ProcNet: os.DirFS(overload.ProcNet), Port: port, MaxRate: p.cfg.pacingRate, Dir: p.cfg.stateDir, Log: p.log,
			LogIn: func() { p.makeTestLogin(ctx) },
		})
	})
	return func() {
		cancel()
		watching.Wait()
	}
}

// makeTestLogin waits in the same queues of nats-server as a client's login: for the handshake, behind the authorization
// requests that the server has yet to send, and behind the responses that it has yet to verify. Only its duration matters.
func (p *process) makeTestLogin(ctx context.Context) {
	options := p.connSettings(authSeedFile, "test login", 0)
	options.Once = true
	options.Lost = nil
	options.Timeout = testLoginTimeout
	nc, err := sys.Connect(options)
	if err != nil {
		return
	}
	nc.Close()
	if !p.hasConns.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, testLoginTimeout)
	defer cancel()
	if p.ctrlConn.IsConnected() {
		sys.AnyResponds(ctx, p.ctrlConn, []string{p.cfg.node})
	}
	for _, responses := range p.authConns {
		if responses.IsConnected() {
			_ = responses.FlushWithContext(ctx)
		}
	}
}
