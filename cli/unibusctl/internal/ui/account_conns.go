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

// accountIdleTimeout ends an unused connection to an account, because it counts against the limits of account and grant.
const accountIdleTimeout = 30 * time.Second

// accountConns holds the user's own connections to application accounts, over which the page reads messages. It is safe for
// concurrent use, and its zero value is ready.
type accountConns struct {
	mu   sync.Mutex
	open map[bus.AppAccount]*accountConn
}

// accountConn is a connection to one account. It never reconnects: after a revoke, each attempt would be a
// refused login in the audit log.
type accountConn struct {
	*nats.Conn
	inbox string
	idle  *time.Timer
}

// connect returns an open connection whose responses arrive below inbox.
func (c *accountConns) connect(cfg client.DialConfig, account bus.AppAccount, inbox string) (*nats.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.open[account]; old != nil {
		isUsable := old.idle.Stop() && old.IsConnected() && old.inbox == inbox
		if isUsable {
			old.idle.Reset(accountIdleTimeout)
			return old.Conn, nil
		}
		old.Close()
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

func (s *server) openStream(ctx context.Context, account bus.AppAccount, stream string) (*streamReader, error) {
	opened, err := streamclient.Open(ctx, s.API, account, stream, func(inbox string) (*nats.Conn, error) {
		return s.accountConns.connect(s.Bus, account, inbox)
	})
	if err != nil {
		return nil, err
	}
	return &streamReader{opened}, nil
}
