package nodes

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/backup/backuplogin"
	"unibus.internal/internal/natsd/sys"
)

// DialForBackup connects to an application account with the backup login that is derived from the seed in seedFile. It
// returns a bus.Forbidden error if the auth service rejects the login. The connection doesn't reconnect, so that the
// caller can move to another node.
func (r Reach) DialForBackup(ctx context.Context, seedFile string, account bus.AppAccount, options ...nats.Option) (*nats.Conn, error) {
	publicKey, err := backupLoginKey(seedFile)
	if err != nil {
		return nil, err
	}

	// All servers are dialed concurrently. Note why they fail, to give a more helpful error below.
	var wasRejected, hitConnectionLimit atomic.Bool
	nc, err := r.dialFirst(ctx, func(url string, timeout time.Duration) (*nats.Conn, error) {
		nc, err := backuplogin.Connect(sys.ConnectOptions{
			URL: url, SeedFile: seedFile, CAFile: r.CA, Name: dialog.Program + " backup", Timeout: timeout, Options: options,
		}, account)
		switch {
		case errors.Is(err, nats.ErrAuthorization):
			wasRejected.Store(true)
		case errors.Is(err, nats.ErrMaxAccountConnectionsExceeded):
			hitConnectionLimit.Store(true)
		}
		return nc, err
	})

	switch {
	case err == nil:
		return nc, nil
	case hitConnectionLimit.Load():
		return nil, bus.E(bus.Unavailable, "account %s has no connection left for the backup login, "+
			"because it has reached its connection limit", account).
			WithHint("raise the account's connections= limit in nodes.env")
	case wasRejected.Load():
		return nil, bus.E(bus.Forbidden, "account %s refuses the backup login %s. Either the account has no connection left under its "+
			"limit, or the auth services do not know that key", account, publicKey).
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
