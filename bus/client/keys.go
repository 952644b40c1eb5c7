package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"log/slog"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

const (
	// keyRefreshInterval is how long a client encrypts with a room's cached key before it checks for a newer one. If no
	// node responds, it keeps using the cached key for up to maxKeyAge, and retries every keyRetryInterval.
	keyRefreshInterval = 30 * time.Second
	keyRetryInterval   = 10 * time.Second
	maxKeyAge          = 5 * time.Minute
	// keyRequestBurst and keyRequestInterval limit the key requests caused by messages that use an unknown room key.
	// Each sender may cause a burst of keyRequestBurst unsuccessful requests, then one per keyRequestInterval. A member
	// who sends invalid messages can therefore neither cause a request for each, nor use up the limit of other senders.
	keyRequestBurst    = 8
	keyRequestInterval = time.Second
	// keyUploadTimeout is how long the members' copies of a new room key may take to reach the servers after the key's
	// epoch (generation) was created. Until they arrive, only owners, and admins who can appoint an owner, see the
	// epoch.
	keyUploadTimeout = 10 * time.Second
	// oldEpochGrace is how long messages encrypted with the previous room key are still accepted in a room that is not
	// durable. They may have been in flight when the key changed.
	oldEpochGrace = time.Minute
	// clockTolerance is the maximum age of an encrypted message in a room that is not durable, including the skew
	// between the sender's and the receiver's clocks. An older message is treated as a replay.
	clockTolerance         = 5 * time.Minute
	maxRekeyAttempts       = 8
	maxEnvelopesPerRequest = 32 // encrypted room keys in one request
)

// KeysConfig configures Keys. API, Identity and Trust are required.
type KeysConfig struct {
	API      *Client
	Identity seal.Identity // must be the identity that API signs with
	Trust    TrustStore    // what the client remembers of other users and rooms: see FileTrust

	// OnAlert is called when the client rejects a server response or a message, or detects missing messages. It may be
	// called concurrently. If it is nil, alerts are only written to Log.
	OnAlert func(Alert)
	Log     *slog.Logger     // nil: silent
	Now     func() time.Time // nil: time.Now
	Rand    io.Reader        // nil: crypto/rand; safe for concurrent use
}

// Alert is a security warning about an encrypted room, which you should show to the user. Err is a *bus.Error.
type Alert struct {
	Room bus.RoomID
	User bus.UserKey // the affected user; zero if there is none
	Err  error
}

// Keys holds a user's keys for encrypted rooms, and verifies the key data that the servers return. It accepts only data
// that is signed by the right user and consistent with everything seen before (see docs/design/encryption.md).
// Keys is safe for concurrent use.
//
// When Keys rejects a response, it returns a bus.Forbidden error that describes the inconsistency. A retry does not
// help.
type Keys struct {
	cfg         KeysConfig
	rooms       sync.Map // *roomKeys by id
	privateKeys sync.Map // *seal.PrivateKey by its number
}

// NewKeys returns a Keys without connecting. It returns a bus.Invalid error if a required field is missing, or if
// cfg.API signs with an identity other than cfg.Identity.
func NewKeys(cfg KeysConfig) (*Keys, error) {
	if cfg.API == nil || cfg.Identity == nil || cfg.Trust == nil {
		return nil, bus.E(bus.Invalid, "KeysConfig needs API, Identity and Trust")
	}
	if cfg.API.Key() != cfg.Identity.Key() {
		return nil, bus.E(bus.Invalid, "KeysConfig.API and KeysConfig.Identity must use the same identity")
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	cfg.Rand = cmp.Or(cfg.Rand, rand.Reader)
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Keys{cfg: cfg}, nil
}

// raiseAlert logs a security warning and passes it to KeysConfig.OnAlert. room and user may be zero.
func (k *Keys) raiseAlert(room bus.RoomID, user bus.UserKey, err error) {
	k.cfg.Log.Warn("encrypted room", "room", room, "user", user, "err", err)
	if k.cfg.OnAlert != nil {
		k.cfg.OnAlert(Alert{room, user, err})
	}
}

// updateTrust calls f with the contents of the trust store, and saves its changes.
func (k *Keys) updateTrust(f func(*Trust)) error {
	return k.cfg.Trust.Update(func(t *Trust) error { f(t); return nil })
}

// nowInSeconds returns the current time with the precision of the trust store.
func (k *Keys) nowInSeconds() time.Time { return k.cfg.Now().UTC().Truncate(time.Second) }

// maxCachedKeyNumber bounds the memory for cached private keys. A key's number is read from an encrypted room key (an
// envelope), which an attacker can write.
const maxCachedKeyNumber = 1024

// privateKey returns this user's private encryption key with number n, which is derived from the user's identity. It
// caches only keys with low numbers, which bounds the size of the cache.
func (k *Keys) privateKey(n uint64) (*seal.PrivateKey, error) {
	if p, known := k.privateKeys.Load(n); known {
		return p.(*seal.PrivateKey), nil
	}

	p, err := seal.NewPrivateKey(k.cfg.Identity, n)
	if err == nil && n <= maxCachedKeyNumber {
		k.privateKeys.Store(n, p)
	}
	return p, err
}

// PublishEncryptionKey returns the user's public encryption key, and uploads it if the servers have none. It returns a
// bus.Forbidden error if the servers have a key that does not belong to this identity.
func (k *Keys) PublishEncryptionKey(ctx context.Context) (bus.EncryptionKey, error) {
	me, err := k.cfg.API.Me(ctx)
	if err != nil {
		return bus.EncryptionKey{}, err
	}

	// If the servers have a key, check that it really is ours. A user's keys are numbered (N), and each private key is
	// derived from the identity and that number. checkAndPinKeys then records the key in the local trust store.
	if published := me.EncryptionKey; published != nil {
		private, err := k.privateKey(published.N)
		if err != nil {
			return bus.EncryptionKey{}, err
		}
		if _, hash := private.Public(); hash != seal.HashOf(published.Public) {
			err := bus.E(bus.Forbidden, "the servers list encryption key %d for you, but it doesn't belong to your identity", published.N)
			k.raiseAlert("" /* no room */, k.cfg.Identity.Key(), err)
			return bus.EncryptionKey{}, err
		}
		return *published, k.checkAndPinKeys([]bus.MemberKey{{SignPub: k.cfg.Identity.Key(), EncryptionKey: published}})
	}

	// The servers have no key. Publish the highest-numbered one that the local trust store knows of, or else key 1.
	keyNumber := uint64(1)
	if err := k.updateTrust(func(t *Trust) { keyNumber = max(keyNumber, t.Users[k.cfg.Identity.Key()].N) }); err != nil {
		return bus.EncryptionKey{}, err
	}
	return k.publishKey(ctx, keyNumber)
}

// RotateEncryptionKey publishes a new encryption key for the user. Room owners start to use it the next time they
// change their room's key. The previous key still decrypts what was encrypted for it.
func (k *Keys) RotateEncryptionKey(ctx context.Context) (bus.EncryptionKey, error) {
	published, err := k.PublishEncryptionKey(ctx)
	if err != nil {
		return bus.EncryptionKey{}, err
	}
	return k.publishKey(ctx, published.N+1)
}

// publishKey signs and uploads this user's public encryption key with number n, and records it in the trust store.
func (k *Keys) publishKey(ctx context.Context, n uint64) (bus.EncryptionKey, error) {
	private, err := k.privateKey(n)
	if err != nil {
		return bus.EncryptionKey{}, err
	}
	signedKey, err := private.Bind(k.cfg.Identity, k.cfg.Now())
	if err != nil {
		return bus.EncryptionKey{}, err
	}

	if _, err := k.cfg.API.SetEncryptionKey(ctx, signedKey); err != nil {
		return bus.EncryptionKey{}, err
	}
	return signedKey, k.checkAndPinKeys([]bus.MemberKey{{SignPub: k.cfg.Identity.Key(), EncryptionKey: &signedKey}})
}

// checkAndPinKeys checks the members' encryption keys against those in the trust store, and saves them there. It returns an
// error if a key is not signed by its user or conflicts with a stored key.
func (k *Keys) checkAndPinKeys(members []bus.MemberKey) error {
	return k.cfg.Trust.Update(func(t *Trust) error {
		for _, m := range members {
			if err := t.pinEncryptionKey(m.SignPub, m.EncryptionKey, k.nowInSeconds()); err != nil {
				return err
			}
		}
		return nil
	})
}
