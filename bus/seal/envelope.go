package seal

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hpke"
	"crypto/sha256"
	"crypto/subtle"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

const (
	envelopeVersion = 1
	sealedSize      = 1120 + 32 + 16 // HPKE's encapsulated key, the room key and the authentication tag

	// EnvelopeSize is the length in bytes of an envelope, which is a room key encrypted for one member.
	EnvelopeSize = 1 + 32 + 8 + sealedSize + ed25519.SignatureSize
)

// envelope is the stored form of a room key encrypted for one member. It omits the room, epoch, roster and recipient,
// which the reader already knows, so it cannot misstate them. Its signature and its encryption still cover them.
//
//	01 | sender | n of the recipient's key, 8 bytes |
//	1168 bytes of HPKE: encapsulated key, then ciphertext | 64 bytes of signature
type envelope struct {
	sender    bus.UserKey
	keyNumber uint64
	sealed    []byte
	signature []byte
}

// parseEnvelope decodes an envelope, which is a room key encrypted for one member. It doesn't verify the signature.
func parseEnvelope(raw []byte) (e envelope, err error) {
	if err := checkVersion("the envelope of a room key", raw, envelopeVersion); err != nil {
		return e, err
	}

	// checkVersion has only rejected newer versions, so any other version byte is rejected here.
	if len(raw) != EnvelopeSize || raw[0] != envelopeVersion {
		return e, bus.E(bus.Invalid, "these %d bytes are not an envelope", len(raw))
	}

	in := &wireReader{rest: raw[1:]}
	e.sender = in.user()
	e.keyNumber = in.u64()
	e.sealed = in.bytes(sealedSize)
	e.signature = in.bytes(ed25519.SignatureSize)
	return e, bus.CheckUserKey(e.sender)
}

// envelopeContext returns the bytes that bind an envelope, an encrypted room key, to one room, epoch, roster (signed
// member list), recipient and sender. In order, they are:
//
//   - the length and bytes of the room ID
//   - the epoch, 8 bytes
//   - the hash of the roster, and its commitment to the room key
//   - the recipient, the number of their encryption key (8 bytes), and the hash of that key
//   - the sender
//
// The info parameter of HPKE is "unibus/v1/room-key", a zero byte and these bytes. The sender signs
// "unibus/v1/envelope", a zero byte, these bytes, and the SHA-256 of the encrypted room key (sealedSize bytes).
func envelopeContext(r *Roster, recipient Member, sender bus.UserKey) []byte {
	b := appendU64(appendRoom(nil, r.Room), r.Epoch)
	b = append(append(b, r.hash[:]...), r.Commitment[:]...)
	b = appendU64(append(b, recipient.User[:]...), recipient.N)
	return append(append(b, recipient.Key[:]...), sender[:]...)
}

func envelopeSignedBytes(binding, sealed []byte) []byte {
	sum := sha256.Sum256(sealed)
	return append(append([]byte(domainEnvelope), binding...), sum[:]...)
}

// SealEnvelope returns an envelope: roomKey, encrypted for user and signed by s. r is the roster (signed member list)
// of the key's epoch. public is the user's encryption key, which the caller must have verified. The user need not be in
// the roster; the envelope then lets them read the history of that epoch.
func SealEnvelope(s sig.Signer, r *Roster, roomKey Key, user bus.UserKey, public bus.EncryptionKey) ([]byte, error) {
	// A roster identifies each member's encryption key by its number (N) and hash. If the user is in the roster, public
	// must be that key.
	recipient := Member{User: user, N: public.N, Key: HashOf(public.Public)}
	if m, ok := r.Member(user); ok && (m.N != recipient.N || m.Key != recipient.Key) {
		return nil, bus.E(bus.Conflict, "the room's signed member list contains a different encryption key for %s", user)
	}

	// The roster also has a hash (commitment) of the one room key that is valid in its epoch.
	if roomKey.Commitment(r.Room, r.Epoch) != r.Commitment {
		return nil, bus.E(bus.Internal, "the room key does not match the commitment in the room's signed member list")
	}

	// Encrypt and sign the room key. Both steps are bound to this room, epoch, roster, recipient and sender.
	kem, kdf, aead := hpkeSuite()
	publicKey, err := kem.NewPublicKey(public.Public)
	if err != nil {
		return nil, bus.E(bus.Invalid, "the encryption key of %s is invalid: %w", user, err)
	}
	binding := envelopeContext(r, recipient, s.Key())
	sealed, err := hpke.Seal(publicKey, kdf, aead, append([]byte(domainRoomKey), binding...), roomKey[:])
	if err != nil {
		return nil, bus.E(bus.Internal, "seal a room key: %w", err)
	}
	signature, err := s.Sign(envelopeSignedBytes(binding, sealed))
	if err != nil {
		return nil, bus.E(bus.Internal, "sign an envelope: %w", err)
	}

	sender := s.Key()
	out := append([]byte{envelopeVersion}, sender[:]...)
	return append(append(appendU64(out, recipient.N), sealed...), signature...), nil
}

// CheckEnvelope verifies that the envelope raw, an encrypted room key, was signed by sender for user and for the member
// list r. It needs no secret. Only the recipient can check the key inside.
func CheckEnvelope(raw []byte, r *Roster, sender, user bus.UserKey, public bus.EncryptionKey) error {
	e, err := parseEnvelope(raw)
	if err != nil {
		return err
	}
	return e.check(r, sender, Member{User: user, N: public.N, Key: HashOf(public.Public)})
}

// check verifies that sender signed the envelope for the recipient's encryption key and the roster r.
func (e *envelope) check(r *Roster, sender bus.UserKey, recipient Member) error {
	if e.sender != sender || e.keyNumber != recipient.N ||
		!ed25519.Verify(sender[:], envelopeSignedBytes(envelopeContext(r, recipient, sender), e.sealed), e.signature) {
		return bus.E(bus.Unauthenticated, "the room key sent to %s (epoch %d of room %s) has no valid signature from %s",
			recipient.User, r.Epoch, r.Room, sender)
	}
	return nil
}

// EnvelopeKeyNumber returns the number of the recipient's encryption key that decrypts the envelope raw: see
// bus.EncryptionKey.
func EnvelopeKeyNumber(raw []byte) (uint64, error) {
	e, err := parseEnvelope(raw)
	return e.keyNumber, err
}

// OpenEnvelope verifies an envelope (a room key encrypted for one member), and decrypts the room key with p. r is the
// verified roster (signed member list) of the key's epoch, and newest is the room's newest verified roster.
//
// The sender must be an owner in either roster, because current owners may share earlier keys. The sender may also be
// the recipient, who obtained the key under a previous identity.
func OpenEnvelope(raw []byte, p *PrivateKey, r, newest *Roster) (Key, error) {
	env, err := parseEnvelope(raw)
	if err != nil {
		return Key{}, err
	}
	if !r.IsOwner(env.sender) && !newest.IsOwner(env.sender) && env.sender != p.user {
		return Key{}, bus.E(bus.Forbidden, "the key for epoch %d of room %s was sent by %s, who is not an owner",
			r.Epoch, r.Room, env.sender)
	}

	// The envelope must be signed for this user's encryption key.
	_, publicKeyHash := p.Public()
	recipient := Member{User: p.user, N: p.keyNumber, Key: publicKeyHash}

	// If the roster lists the user, it must have the number and hash of that same key.
	if m, ok := r.Member(p.user); ok && (m.N != recipient.N || m.Key != recipient.Key) {
		return Key{}, bus.E(bus.Unauthenticated,
			"the signed member list of room %s (epoch %d) contains an encryption key for this user that is not theirs", r.Room, r.Epoch)
	}
	if err := env.check(r, env.sender, recipient); err != nil {
		return Key{}, err
	}

	_, kdf, aead := hpkeSuite()
	plain, err := hpke.Open(p.key, kdf, aead, append([]byte(domainRoomKey), envelopeContext(r, recipient, env.sender)...), env.sealed)
	if err != nil || len(plain) != len(Key{}) {
		return Key{}, bus.E(bus.Unauthenticated, "your copy of the key for epoch %d of room %s cannot be decrypted: %w",
			r.Epoch, r.Room, err)
	}

	// The roster commits to one key, so that the sender can't give different keys to different members.
	roomKey := Key(bytes.Clone(plain))
	commitment := roomKey.Commitment(r.Room, r.Epoch)
	if subtle.ConstantTimeCompare(commitment[:], r.Commitment[:]) != 1 {
		return Key{}, bus.E(bus.Unauthenticated,
			"the key for epoch %d of room %s does not match the signed member list: the sender may be giving members different keys",
			r.Epoch, r.Room)
	}
	return roomKey, nil
}
