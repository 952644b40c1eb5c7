package seal

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"time"

	"unibus.internal/bus"
)

// Domain separation prefixes for everything that is signed, hashed or used to derive a key. Each purpose has its own
// prefix. Each ends in a zero byte, so none is a prefix of another.
const (
	domainIdentity    = "unibus/v1/encryption-seed\x00"
	domainRoster      = "unibus/v1/roster\x00"
	domainAppointment = "unibus/v1/appointment\x00"
	domainAdmission   = "unibus/v1/admission\x00"
	domainRoomKey     = "unibus/v1/room-key\x00"
	domainEnvelope    = "unibus/v1/envelope\x00"
	domainMessage     = "unibus/v1/message\x00"
	domainMessages    = "unibus/v1/messages\x00"
	domainFile        = "unibus/v1/file\x00"
	domainUserNumber  = "unibus/v1/user-number\x00"
	domainRoomNumber  = "unibus/v1/room-number\x00"
)

// versionByteLimit is one more than the highest version byte of any format. Higher bytes are printable text, which somebody
// may have sent unencrypted.
const versionByteLimit = 32

// checkVersion returns an error that asks for an upgrade if data starts with a version byte above newestKnown. Such
// data is neither forged nor corrupt. what describes the data in the error.
func checkVersion(what string, data []byte, newestKnown byte) error {
	if len(data) == 0 || data[0] <= newestKnown || data[0] >= versionByteLimit {
		return nil
	}
	return bus.E(bus.Conflict, "%s was written by a newer release of unibus: upgrade this program", what)
}

// Hash is a SHA-256. JSON and text show it as 64 lower-case hex digits.
type Hash [sha256.Size]byte

// String returns 64 lower-case hex digits.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// MarshalText writes 64 lower-case hex digits.
func (h Hash) MarshalText() ([]byte, error) { return []byte(h.String()), nil }

// UnmarshalText reads 64 lower-case hex digits.
func (h *Hash) UnmarshalText(b []byte) error {
	raw, err := hex.DecodeString(string(b))
	if err != nil || len(raw) != len(h) || !bytes.Equal(b, bytes.ToLower(b)) {
		return bus.E(bus.Invalid, "a hash must be 64 lower-case hex digits")
	}
	copy(h[:], raw)
	return nil
}

// Key is the symmetric key of an encrypted room for one epoch (key generation).
type Key [32]byte

// NewKey reads a new key from r, a source of randomness.
func NewKey(r io.Reader) (k Key, err error) {
	if _, err := io.ReadFull(r, k[:]); err != nil {
		return Key{}, bus.E(bus.Internal, "generate random bytes for a room key: %w", err)
	}
	return k, nil
}

// Format prints a placeholder for every verb, so that %v cannot leak the key into a log.
func (Key) Format(s fmt.State, _ rune) { fmt.Fprint(s, "(room key)") }

// Derive returns the key for one purpose, a name of lower-case letters and hyphens.
// The key of the epoch itself never encrypts anything. Derive computes HKDF-Expand
// with SHA-256. Its info is
//
//	"unibus/v1/" | purpose | 00 | room, with its length before it as one byte |
//	epoch, 8 bytes
func (k Key) Derive(purpose string, room bus.RoomID, epoch uint64) [32]byte {
	info := appendU64(appendRoom([]byte("unibus/v1/"+purpose+"\x00"), room), epoch)
	// Expand fails only for more output than 255 blocks.
	out, _ := hkdf.Expand(sha256.New, k[:], string(info), 32)
	return [32]byte(out)
}

// Commitment returns a hash that identifies the key without revealing it. The room's signed member list contains this
// hash, which prevents a sender from giving different keys to different members. ChaCha20-Poly1305 alone does not prevent
// that, because one ciphertext can decrypt under two keys.
func (k Key) Commitment(room bus.RoomID, epoch uint64) Hash {
	return Hash(k.Derive("commitment", room, epoch))
}

func appendRoom(b []byte, room bus.RoomID) []byte {
	return append(append(b, byte(len(room))), room...)
}

func appendU64(b []byte, n uint64) []byte { return binary.BigEndian.AppendUint64(b, n) }

// wireReader reads the fields of a binary format from a byte slice. After the first failure, all later reads fail too.
type wireReader struct {
	rest   []byte
	failed bool
}

// bytes consumes and returns the next n bytes. On failure it returns zeros, enough for any fixed-size field, so that
// callers need to check r.failed only once, at the end.
func (r *wireReader) bytes(n int) []byte {
	if r.failed || n > len(r.rest) {
		r.failed = true
		return make([]byte, min(n, 64))
	}

	out := r.rest[:n]
	r.rest = r.rest[n:]
	return out
}

func (r *wireReader) u8() byte { return r.bytes(1)[0] }

func (r *wireReader) u32() uint32 { return binary.BigEndian.Uint32(r.bytes(4)) }

func (r *wireReader) u64() uint64 { return binary.BigEndian.Uint64(r.bytes(8)) }

func (r *wireReader) hash() Hash { return Hash(r.bytes(32)) }

func (r *wireReader) user() bus.UserKey { return bus.UserKey(r.bytes(32)) }

// time reads Unix milliseconds.
func (r *wireReader) time() time.Time {
	millis := r.u64()
	r.failed = r.failed || millis > 1<<53
	return time.UnixMilli(int64(millis)).UTC()
}

// role reads 1 for a reader, 2 for a writer, 3 for an owner.
func (r *wireReader) role() bus.RoomRole {
	n := r.u8()
	if n < 1 || n > 3 {
		r.failed = true
		return ""
	}
	return []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner}[n-1]
}

// atEnd reports whether all reads succeeded and no input remains.
func (r *wireReader) atEnd() bool { return !r.failed && len(r.rest) == 0 }

// cutSignature splits raw into a body and the trailing ed25519 signature. If raw is shorter than a signature, the body is
// empty.
func cutSignature(raw []byte) (body, signature []byte) {
	end := max(len(raw)-ed25519.SignatureSize, 0)
	return raw[:end], raw[end:]
}

// literal consumes the fixed text s, and fails if the input differs.
func (r *wireReader) literal(s string) {
	if string(r.bytes(len(s))) != s {
		r.failed = true
	}
}
