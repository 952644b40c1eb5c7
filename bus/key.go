package bus

import (
	"crypto/ed25519"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"filippo.io/edwards25519"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus/internal/nkey"
)

// UserKey identifies a user: it is the 32 bytes of their ed25519 public key. Storage
// and JSON write it as 64 lower-case hex digits, and NATS writes it as an nkey U... It
// can be the key of a map.
type UserKey [32]byte

// ParseUserKey parses a user's public key, given as 64 lower-case hex digits or as an nkey. It rejects weak keys for
// which anybody could sign: see CheckUserKey.
func ParseUserKey(s string) (UserKey, error) {
	var raw []byte
	var err error
	switch {
	case len(s) == 64 && s == strings.ToLower(s):
		raw, err = hex.DecodeString(s)
	case len(s) == 56 && s[0] == 'U':
		raw, err = nkey.DecodeUser(s)
	}

	// Input in neither format leaves raw empty.
	if err != nil || len(raw) != len(UserKey{}) {
		return UserKey{}, E(Invalid, "a user key is 64 lower-case hex digits or an nkey U... of 56 characters").
			WithHint("unibusctl identity show FILE prints both")
	}

	key := UserKey(raw)
	if err := CheckUserKey(key); err != nil {
		return UserKey{}, err
	}
	return key, nil
}

// SystemKey returns the sender key of the notices that the nodes themselves publish in rooms. It is the first valid curve
// point whose nkey begins with UBUS2NODES2SAY2THIS2AND2NOBODY2ELSE2CAN2. This chosen prefix shows that the key was not
// derived from a private key.
func SystemKey() UserKey {
	return UserKey{
		0x69, 0x2d, 0x35, 0xc3, 0x24, 0xb5, 0x20, 0x63, 0x53, 0x3a, 0x25, 0xa0, 0x34, 0x7a, 0x6b, 0x82,
		0xe1, 0xe3, 0x44, 0x5c, 0x89, 0xa1, 0x01, 0xba, 0xd6, 0xb5, 0xad, 0x6b, 0x5a, 0xd6, 0x80, 0x00,
	}
}

// SystemHandle is the user name (handle) shown for SystemKey, the sender of the nodes' own notices. No user can have it.
const SystemHandle Handle = "unibus"

// CheckUserKey returns an error unless k is a safe ed25519 public key. It rejects bytes that are not a curve point, points
// of low order, and non-canonical encodings. Anybody could sign for a point of low order, because one signature is valid
// for every message (RFC 8032 section 5.1.7 without the cofactor check). With a non-canonical encoding, one key could
// belong to two users.
func CheckUserKey(k UserKey) error {
	// The checks are expensive, so skip them for a key that has passed before.
	slot := &validKeyCache[binary.LittleEndian.Uint16(k[:])%uint16(len(validKeyCache))]
	if cached := slot.Load(); cached != nil && *cached == k {
		return nil
	}

	point, err := new(edwards25519.Point).SetBytes(k[:])
	if err != nil || !k.isCanonical() {
		return E(Invalid, "this user key is not a canonical ed25519 public key")
	}

	// A point has low order if multiplying it by the cofactor gives the identity.
	if new(edwards25519.Point).MultByCofactor(point).Equal(edwards25519.NewIdentityPoint()) == 1 {
		return E(Invalid, "this user key has low order: anyone could sign for it")
	}

	validKey := k // &k would make every call allocate
	slot.Store(&validKey)
	return nil
}

// validKeyCache caches keys that CheckUserKey has accepted, in slots chosen by the key's first bytes. The check takes a
// tenth of the time of a signature, and each request and each record repeats it several times.
var validKeyCache [4096]atomic.Pointer[UserKey]

// isCanonical reports whether the key's y coordinate is less than the field prime 2^255 - 19. It compares bytes, because
// re-encoding the point would double the time that a service needs to load all records. The only other non-canonical
// encodings, x = 0 with the sign bit set, belong to points of low order.
func (k UserKey) isCanonical() bool {
	// The key is little-endian, and its top bit is the sign of x. The prime's bytes are 0xed, 30 times 0xff, and 0x7f.
	for _, b := range k[1:31] {
		if b != 0xff {
			return true
		}
	}
	return k[31]&0x7f != 0x7f || k[0] < 0xed
}

// Hex returns the encoding for storage and JSON.
func (k UserKey) Hex() string { return hex.EncodeToString(k[:]) }

// NKey returns the encoding for NATS: U and 55 characters of base32.
func (k UserKey) NKey() string {
	return nkey.EncodePublic(nkeys.PrefixByteUser, k[:])
}

// String returns NKey.
func (k UserKey) String() string { return k.NKey() }

// MarshalText returns the hex encoding.
func (k UserKey) MarshalText() ([]byte, error) { return []byte(k.Hex()), nil }

// UnmarshalText decodes a key with ParseUserKey, so that no stored record can contain a key that registration would
// reject.
func (k *UserKey) UnmarshalText(b []byte) error {
	parsed, err := ParseUserKey(string(b))
	if err == nil {
		*k = parsed
	}
	return err
}

// EncryptionKeySize is the length of a public key of the hybrid KEM
// MLKEM768X25519: 1184 bytes of ML-KEM-768 and 32 of X25519.
const EncryptionKeySize = 1184 + 32

// EncryptionKey is the public key with which others encrypt room keys for one user. The user signs it with their identity
// key, so no server can replace it. N numbers the user's successive encryption keys. A client rejects a key with a lower N
// than it has already seen.
type EncryptionKey struct {
	N         uint64    `json:"n" doc:"The key's version number, starting at 1. Clients reject a lower number than they have already seen for this user, so that a server can't bring back an old key."`
	Public    []byte    `json:"public" doc:"The combined ML-KEM-768 and X25519 public key."`
	CreatedAt time.Time `json:"created_at"` // with a precision of milliseconds
	Signature []byte    `json:"signature" doc:"A signature of this encryption key, made with the key that the user logs in with, so that a server can't substitute another key."`
}

// encryptionKeyDomain is the domain separation prefix for the signature of an EncryptionKey. Neither a NATS nonce nor an
// HTTP signature base can begin with it, so the signature cannot be reused for those.
const encryptionKeyDomain = "unibus/v1/encryption-key\x00"

// SignedBytes returns the bytes that the identity key signs:
//
//	"unibus/v1/encryption-key" 00 | user, 32 bytes | n, 8 bytes big-endian |
//	created_at, Unix milliseconds, 8 bytes big-endian | public key
func (k EncryptionKey) SignedBytes(user UserKey) []byte {
	number := binary.BigEndian.AppendUint64(nil, k.N)
	created := binary.BigEndian.AppendUint64(nil, uint64(k.CreatedAt.UnixMilli()))
	return slices.Concat([]byte(encryptionKeyDomain), user[:], number, created, k.Public)
}

// Verify checks that the encryption key is well formed and signed by user. Otherwise it returns an Invalid error.
func (k EncryptionKey) Verify(user UserKey) error {
	switch {
	case k.N == 0:
		return E(Invalid, "the number of an encryption key must be at least 1")
	case len(k.Public) != EncryptionKeySize:
		return E(Invalid, "an encryption key must have %d bytes, not %d", EncryptionKeySize, len(k.Public))
	case k.CreatedAt.UnixMilli() < 0 || k.CreatedAt.UTC().Year() > 9999:
		return E(Invalid, "the time of an encryption key must be between 1970 and 9999")
	case len(k.Signature) != ed25519.SignatureSize || !ed25519.Verify(user[:], k.SignedBytes(user), k.Signature):
		return E(Invalid, "the encryption key is not signed by %s", user)
	}
	return nil
}

// IsServerNonce reports whether nonce has the form of a nats-server login nonce, and is therefore safe for a client to
// sign. A nats-server sends a nonce of 11 to 64 characters A-Z a-z 0-9 _ - (nkey.go of nats-server, base64url without
// padding). An attacker's server could send an HTTP request or the member list of a room instead, and get it signed.
// Nothing else that the key signs has the form of a nonce.
func IsServerNonce(nonce []byte) bool {
	return 11 <= len(nonce) && len(nonce) <= 64 && isAlphanumericOr(string(nonce), "_-")
}
