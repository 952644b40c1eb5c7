package seal

import (
	"crypto/hpke"
	"crypto/sha256"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// hpkeSuite returns the only HPKE suite in use (RFC 9180, base mode): MLKEM768-X25519
// (X-Wing, KEM 0x647a), HKDF-SHA256 (0x0001), ChaCha20-Poly1305 (0x0003). It is
// post-quantum: recorded traffic reveals no room key to a later quantum computer.
func hpkeSuite() (hpke.KEM, hpke.KDF, hpke.AEAD) {
	return hpke.MLKEM768X25519(), hpke.HKDFSHA256(), hpke.ChaCha20Poly1305()
}

// Identity is a member's private identity key, which can sign and derive secrets that nobody else can. *sig.Identity
// implements it.
type Identity interface {
	sig.Signer
	Derive(purpose []byte) ([32]byte, error)
}

// PrivateKey is a user's private encryption key, which decrypts the room keys sent to that user. It is derived from the
// user's identity, so there is nothing else to store or lose.
type PrivateKey struct {
	user      bus.UserKey
	keyNumber uint64
	key       hpke.PrivateKey
}

// NewPrivateKey derives an identity's encryption key with the number n, which counts from 1. The seed of this X-Wing
// (MLKEM768-X25519) key is the secret that id.Derive returns for these bytes:
//
//	"unibus/v1/encryption-seed" 00 | n, 8 bytes
func NewPrivateKey(id Identity, n uint64) (*PrivateKey, error) {
	if n == 0 {
		return nil, bus.E(bus.Invalid, "the number of an encryption key must be at least 1")
	}

	seed, err := id.Derive(appendU64([]byte(domainIdentity), n))
	if err != nil {
		return nil, bus.E(bus.Internal, "derive an encryption key: %w", err)
	}

	kem, _, _ := hpkeSuite()
	key, err := kem.NewPrivateKey(seed[:])
	if err != nil {
		return nil, bus.E(bus.Internal, "derive an encryption key: %w", err)
	}
	return &PrivateKey{user: id.Key(), keyNumber: n, key: key}, nil
}

// N returns the key's number among the user's successive encryption keys, starting at 1.
func (p *PrivateKey) N() uint64 { return p.keyNumber }

// Public returns the public encryption key, and the hash that identifies it in a room's signed member list.
func (p *PrivateKey) Public() (public []byte, hash Hash) {
	public = p.key.PublicKey().Bytes()
	return public, HashOf(public)
}

// HashOf returns the hash that identifies a public encryption key in a room's signed member list.
func HashOf(public []byte) Hash { return sha256.Sum256(public) }

// Bind returns p's public key signed by the identity id, ready to be published.
func (p *PrivateKey) Bind(id sig.Signer, created time.Time) (bus.EncryptionKey, error) {
	public, _ := p.Public()
	k := bus.EncryptionKey{N: p.keyNumber, Public: public, CreatedAt: created.UTC().Truncate(time.Millisecond)}
	var err error
	if k.Signature, err = id.Sign(k.SignedBytes(p.user)); err != nil {
		return bus.EncryptionKey{}, bus.E(bus.Internal, "sign an encryption key: %w", err)
	}
	return k, k.Verify(p.user)
}
