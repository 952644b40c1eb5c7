package sig

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey"
)

// Signer signs with an identity. *Identity implements it. Another implementation may
// keep the private key elsewhere. A Signer is safe for concurrent use.
type Signer interface {
	Key() bus.UserKey
	Sign(message []byte) ([]byte, error)
}

// Identity is a user's private key. It is safe for concurrent use.
type Identity struct {
	key     bus.UserKey
	private ed25519.PrivateKey // expanded: nkeys would derive it for each signature
}

// ParseIdentity reads the content of an identity file: one nkey seed SU..., with
// white space around it. Its errors never quote the seed.
func ParseIdentity(seed []byte) (*Identity, error) {
	prefix, raw, err := nkey.DecodeSeed(bytes.TrimSpace(seed))
	if err != nil {
		return nil, bus.E(bus.Invalid, "this is not an nkey seed: expected a single line starting with SU").
			WithHint("unibusctl identity new --out FILE")
	}
	if prefix != nkeys.PrefixByteUser {
		return nil, bus.E(bus.Invalid, "this is the seed of a key of type %s, not of a user (SU...)", prefix)
	}

	id := &Identity{private: ed25519.NewKeyFromSeed(raw)}
	copy(id.key[:], id.private[ed25519.SeedSize:]) // the second half of an ed25519 private key is the public key
	return id, nil
}

// Key returns the public key.
func (id *Identity) Key() bus.UserKey { return id.key }

// Sign signs message without adding a prefix. The caller must ensure that message cannot be mistaken for anything else
// that the same key signs, such as a NATS nonce or an HTTP request. Start it with a unique "unibus/v1/" prefix.
func (id *Identity) Sign(message []byte) ([]byte, error) {
	return ed25519.Sign(id.private, message), nil
}

// Derive returns a secret that only this identity can derive, and a different one for
// each purpose. It computes HKDF with SHA-256 over the 32 bytes of the seed, without
// salt, with purpose as info. Keys of other kinds are made from it, so that a user
// has only one file to keep. The secret reveals nothing about the seed.
func (id *Identity) Derive(purpose []byte) (out [32]byte, err error) {
	secret, err := hkdf.Key(sha256.New, id.private.Seed(), nil, string(purpose), len(out))
	if err != nil {
		return out, bus.E(bus.Internal, "derive a key: %w", err)
	}
	copy(out[:], secret)
	return out, nil
}

// Format prints the public key for every verb, so that %v cannot write a private key
// into a log.
func (id Identity) Format(s fmt.State, _ rune) { fmt.Fprint(s, id.key.NKey()) }

// NewNonce reads 128 bits from r and returns them as 22 characters of base64url.
func NewNonce(r io.Reader) (string, error) {
	var b [16]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return "", bus.E(bus.Internal, "generate random bytes for a nonce: %w", err)
	}
	return base64.RawURLEncoding.EncodeToString(b[:]), nil
}
