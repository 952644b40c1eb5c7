package nodes

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/backuplogin"
)

// DialForBackup connects to an application account with the backup login of the seed in seedFile. It returns a bus.Forbidden
// error if the auth service refuses. The connection does not reconnect, so that the caller can move to another node.
func (r Reach) DialForBackup(ctx context.Context, seedFile string, account bus.AppAccount, options ...nats.Option) (*nats.Conn, error) {
	public, err := backupLoginKey(seedFile)
	if err != nil {
		return nil, err
	}
	var refused, full atomic.Bool
	nc, err := r.dialFirst(ctx, func(url string, timeout time.Duration) (*nats.Conn, error) {
		nc, err := backuplogin.Connect(sys.ConnectOptions{
			URL: url, SeedFile: seedFile, CAFile: r.CA, Name: term.Program + " backup", Timeout: timeout, Options: options,
		}, account)
		switch {
		case errors.Is(err, nats.ErrAuthorization):
			refused.Store(true)
		case errors.Is(err, nats.ErrMaxAccountConnectionsExceeded):
			full.Store(true)
		}
		return nc, err
	})
	switch {
	case err == nil:
		return nc, nil
	case full.Load():
		return nil, bus.E(bus.Unavailable, "account %s has no connection left for the backup login, "+
			"because it has reached its connection limit", account).
			WithHint("raise the account's connections= limit in nodes.env")
	case refused.Load():
		return nil, bus.E(bus.Forbidden, "account %s refuses the backup login %s. Either the account has no connection left under its "+
			"limit, or the auth services do not know that key", account, public).
			WithHint("raise the account's connections= limit in nodes.env; or update the nodes' settings with unibusctl cluster apply")
	}
	return nil, err
}

// backupLoginKey returns the public key of the backup login that belongs to the seed in seedFile.
func backupLoginKey(seedFile string) (string, error) {
	login, err := backuplogin.Read(seedFile)
	if err != nil {
		return "", err
	}
	defer login.Wipe()
	return login.PublicKey()
}
