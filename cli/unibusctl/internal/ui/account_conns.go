package ui

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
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
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}) // the default one writes to the terminal
	nc, err := client.ConnectAccount(cfg, account, nats.NoReconnect(), nats.CustomInboxPrefix(inbox), quiet)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot connect to account %s: %w", account, err).WithHint("unibusctl cluster status")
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

// openStream returns a reader with the user's own grant. It asks for that grant each time, so that a role
// such as admin never replaces a grant.
func (s *server) openStream(ctx context.Context, account bus.AppAccount, stream string) (*streamReader, error) {
	if !isStreamName(stream) {
		return nil, bus.E(bus.Invalid, "%s is not a valid stream name", term.Quote(stream))
	}
	me, err := s.API.Me(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(me.Grants, func(g bus.GrantInfo) bool { return g.Account == account })
	if i < 0 {
		return nil, bus.E(bus.Forbidden, "you can't read this stream: its messages are only for users with a grant for account %s", account)
	}
	rights := me.Grants[i].AccountRights
	reader := &streamReader{stream: stream, permissions: rights.CredentialPermissions()}
	inbox, hasInbox := chooseInbox(rights.Mode, reader.permissions, me.Handle)
	if !hasInbox {
		return nil, bus.E(bus.Forbidden, "you can't read streams, because your grant for account %s doesn't let you subscribe to a reply inbox",
			account)
	}
	nc, err := s.accountConns.connect(s.Bus, account, inbox)
	if err != nil {
		return nil, err
	}
	reader.request = nc.RequestWithContext
	return reader, nil
}

// chooseInbox returns the prefix for responses that the grant allows, and that the fewest other users may subscribe to.
func chooseInbox(mode bus.AccountMode, p bus.SubjectPermissions, user bus.Handle) (prefix string, ok bool) {
	if mode == bus.AccountFull {
		return bus.CheckInboxPrefix + ".ui", true // only users with a full grant can read this prefix
	}
	candidates := []string{"_INBOX." + string(user), "_INBOX"}
	for _, pattern := range p.Subscribe.Allow {
		own, isOpen := strings.CutSuffix(pattern, ".>")
		if isOpen && strings.HasPrefix(own, "_INBOX") && !strings.Contains(own, "*") {
			candidates = append(candidates, own)
		}
	}
	for _, prefix := range candidates {
		if p.Decide(bus.SubjectUse{Subject: prefix + ".random.*"}).Allowed {
			return prefix, true
		}
	}
	return "", false
}
