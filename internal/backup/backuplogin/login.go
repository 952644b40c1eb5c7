// Package backuplogin lets unibusctl and the membership service log in to application accounts.
package backuplogin

import (
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/natsd/sys"
)

const (
	// MaxSession is the longest that a connection for a backup, restore or migration can last. A stream transfer can't
	// resume on another connection.
	MaxSession = 7 * 24 * time.Hour
	// MoveClientName is the connection name of `migrate copy`, which logs in as the user who runs it.
	MoveClientName = "unibusctl migrate"
)

// Derive computes the key with which unibus itself logs in to application accounts. parentSeed is the seed of a key
// that makes backups: either the operator's (ops) or the membership service's (membership-ctrl).
//
// The parent key can't log in to those accounts itself, because nats-server puts the keys in its configuration into
// their own account without asking the auth service. Deriving a key adds no privilege, because both parent keys can
// already grant themselves access. It also leaves no extra secret to distribute or lose, and the key is replaced
// together with its parent.
func Derive(parentSeed []byte) (nkeys.KeyPair, error) {
	_, _, material, err := nkeys.DecodeSeed(parentSeed)
	if err != nil {
		return nil, errors.New("cannot derive the backup login: invalid seed")
	}
	defer clear(material)

	raw, err := hkdf.Key(sha256.New, material, nil, "unibus/v1/backup-login", 32)
	if err != nil {
		return nil, fmt.Errorf("derive the backup login: %w", err)
	}
	defer clear(raw)

	return nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, raw)
}

// Connect connects to an application account with the key that [Read] derives from o.SeedFile. It ignores o.Inbox and
// makes a single attempt, and the connection doesn't reconnect.
func Connect(o sys.ConnectOptions, account bus.AppAccount) (*nats.Conn, error) {
	key, err := Read(o.SeedFile)
	if err != nil {
		return nil, err
	}
	publicKey, err := key.PublicKey()
	if err != nil {
		return nil, err
	}

	sign := func(nonce []byte) ([]byte, error) {
		if !bus.IsServerNonce(nonce) {
			return nil, bus.E(bus.Internal, "the server's nonce has an unknown format")
		}
		return key.Sign(nonce)
	}

	o.Inbox = natsperm.BackupInboxPrefix
	o.Once = true

	// The token tells the auth service which account to log in to.
	o.Options = append([]nats.Option{nats.Nkey(publicKey, sign), nats.Token(account.NATSAccount()), nats.NoReconnect()},
		o.Options...)
	return sys.Connect(o)
}

// Read returns the key with which unibus logs in to application accounts. It is derived from the seed in seedFile (see
// [Derive]).
func Read(seedFile string) (nkeys.KeyPair, error) {
	parent, err := userfile.ReadSeed(seedFile)
	if err != nil {
		return nil, err
	}
	defer parent.Wipe()

	seed, err := parent.Seed()
	if err != nil {
		return nil, err
	}
	return Derive(seed)
}
