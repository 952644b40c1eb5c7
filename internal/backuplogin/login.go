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
	"unibus.internal/bus/sys"
)

const (
	// MaxSession is how long a connection of a backup, a restore or a move lasts. The transfer of a stream cannot go on with another.
	MaxSession = 7 * 24 * time.Hour
	// MoveClientName is the name of the connections of migrate copy, which logs in as the user who runs it.
	MoveClientName = "unibusctl migrate"
)

// Derive computes the key with which unibus itself logs in to application accounts from the seed that makes backups: that of
// ops or of membership-ctrl.
//
// The parent key cannot log in there itself, because nats-server admits the keys of its configuration to their own account
// without asking the auth service. Deriving the key gives away nothing, because both parent keys can already write themselves a
// grant. So there is no further secret to distribute or to lose, and the key is replaced together with its parent.
func Derive(parentSeed []byte) (nkeys.KeyPair, error) {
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

// Connect connects to an application account with the key that [Read] returns for o.SeedFile. It ignores o.Inbox, tries
// once, and the connection does not reconnect.
func Connect(o sys.ConnectOptions, account bus.AppAccount) (*nats.Conn, error) {
	login, err := Read(o.SeedFile)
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
	o.Inbox = bus.BackupInboxPrefix
	o.Once = true
	o.Options = append([]nats.Option{nats.Nkey(public, sign), nats.Token(account.NATSAccount()), nats.NoReconnect()}, o.Options...)
	return sys.Connect(o)
}

// Read is like [Derive], for the seed in a file.
func Read(seedFile string) (nkeys.KeyPair, error) {
	parent, err := bus.ReadSeed(seedFile)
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
