package ui

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/streamclient"
)

// accountIdleTimeout closes an unused connection to an account, because it counts against the account's and the grant's
// limits.
const accountIdleTimeout = 30 * time.Second

// accountConns holds the user's own connections to application accounts, which the web UI uses to read messages. It is
// safe for concurrent use, and its zero value is ready.
type accountConns struct {
	mu   sync.Mutex
	open map[bus.AppAccount]*accountConn
}

// accountConn is a connection to one account. It never reconnects, because after a revocation each attempt would add a
// rejected login to the audit log.
type accountConn struct {
	*nats.Conn
	inbox string
	idle  *time.Timer
}

// connect returns a connection to account that uses inbox as its reply prefix, reusing the cached one if possible. The
// connection closes itself after accountIdleTimeout without another call.
func (c *accountConns) connect(cfg client.DialConfig, account bus.AppAccount, inbox string) (*nats.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if cached := c.open[account]; cached != nil {
		isUsable := cached.idle.Stop() && cached.IsConnected() && cached.inbox == inbox // Stop fails if the idle timer has already fired
		if isUsable {
			cached.idle.Reset(accountIdleTimeout)
			return cached.Conn, nil
		}
		cached.Close()
		delete(c.open, account)
	}

	nc, err := streamclient.Connect(cfg, account, inbox)
	if err != nil {
		return nil, err
	}

	if c.open == nil {
		c.open = map[bus.AppAccount]*accountConn{}
	}
	c.open[account] = &accountConn{nc, inbox, time.AfterFunc(accountIdleTimeout, nc.Close)}
	return nc, nil
}

func (c *accountConns) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.open {
		conn.idle.Stop()
		conn.Close()
	}
}

// openStream returns a reader for a stream in an application account, using the user's own connection.
func (s *server) openStream(ctx context.Context, account bus.AppAccount, stream string) (*streamReader, error) {
	opened, err := streamclient.Open(ctx, s.Client, account, stream, "" /* consumerToAck */, func(inbox string) (*nats.Conn, error) {
		return s.accountConns.connect(s.Bus, account, inbox)
	})
	if err != nil {
		return nil, err
	}
	return &streamReader{opened}, nil
}
