package nodes

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/term"
)

// backupInbox is the only inbox that the auth service allows a backup.
const backupInbox = "_INBOX.unibus-backup"

// BackupLogin derives the key with which backups log in to application accounts from the seed that makes them: that of ops or of
// membership-ctrl.
//
// It cannot be that key itself, because nats-server admits the keys of its configuration to their own account without asking the
// auth service. It is derived, and has no file, because each of the two can already write itself a grant. So there is no further
// secret to distribute or to lose, and it is replaced together with its parent.
func BackupLogin(parentSeed []byte) (nkeys.KeyPair, error) {
	_, material, err := nkeys.DecodeSeed(parentSeed)
	if err != nil {
		return nil, errors.New("cannot derive the backup login: invalid seed")
	}
	defer clear(material)
	raw, err := hkdf.Key(sha256.New, material, nil, "unibus/v1/backup-login", 32)
	if err != nil {
		return nil, fmt.Errorf("derive the backup login: %w", err)
	}
	defer clear(raw)
	return nkeys.FromRawSeed(nkeys.PrefixByteUser, raw)
}

// DialForBackup connects to an application account with the [BackupLogin] of the seed in seedFile. It returns a bus.Forbidden
// error if the auth service refuses. The connection does not reconnect, so that the caller can move to another node.
func (r Reach) DialForBackup(ctx context.Context, seedFile string, account bus.AppAccount) (*nats.Conn, error) {
	login, err := readBackupLogin(seedFile)
	if err != nil {
		return nil, err
	}
	public, err := login.PublicKey()
	if err != nil {
		return nil, err
	}
	sign := func(nonce []byte) ([]byte, error) {
		if !bus.IsServerNonce(nonce) {
			return nil, bus.E(bus.Internal, "the server's nonce has an unknown format")
		}
		return login.Sign(nonce)
	}
	var refused, full atomic.Bool
	nc, err := r.dialFirst(ctx, func(url string, timeout time.Duration) (*nats.Conn, error) {
		nc, err := sys.Connect(sys.ConnectOptions{
			URL: url, SeedFile: seedFile, CAFile: r.CA, Name: term.Program + " backup", Inbox: backupInbox, Timeout: timeout, Once: true,
			Options: []nats.Option{nats.Nkey(public, sign), nats.Token(account.NATSAccount()), nats.NoReconnect()},
		})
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
		return nil, bus.E(bus.Unavailable, "account %s has no connection left", account).
			WithHint("raise its connections= in nodes.env")
	case refused.Load():
		return nil, bus.E(bus.Forbidden, "account %s refuses the backup login %s: it has no connection left, "+
			"or the auth services do not know that key", account, public).
			WithHint("raise its connections= in nodes.env; or give the nodes their settings with deploy stage and cluster rollout upgrade")
	}
	return nil, err
}

func readBackupLogin(seedFile string) (nkeys.KeyPair, error) {
	parent, err := bus.ReadSeed(seedFile)
	if err != nil {
		return nil, err
	}
	defer parent.Wipe()
	seed, err := parent.Seed()
	if err != nil {
		return nil, err
	}
	return BackupLogin(seed)
}
