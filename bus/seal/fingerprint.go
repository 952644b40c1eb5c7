package seal

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"

	"unibus.internal/bus"
)

// UserFingerprint returns 40 digits, in eight groups of five, for two users to compare. If
// both see the same digits, each has the other's true key. The number has 132 bits:
// an attacker between the users must find one key for each side that together give
// the same number, which takes about 2^66 attempts.
//
//	SHA-256 of "unibus/v1/user-number" 00 | the lesser key | the greater key
//
// Each group is 4 bytes of the hash, big-endian, modulo 100000.
func UserFingerprint(a, b bus.UserKey) string {
	if bytes.Compare(a[:], b[:]) > 0 {
		a, b = b, a
	}
	return formatFingerprint(append(append([]byte(domainUserNumber), a[:]...), b[:]...))
}

// RoomFingerprint returns 40 digits for members to compare. If they see the same digits,
// they have the same roster, and so the same rosters before it.
//
//	SHA-256 of "unibus/v1/room-number" 00 | room, length and bytes |
//	epoch, 8 bytes | hash of the roster
func RoomFingerprint(r *Roster) string {
	h := r.Hash()
	return formatFingerprint(append(appendU64(appendRoom([]byte(domainRoomNumber), r.Room), r.Epoch), h[:]...))
}

// formatFingerprint hashes data, and formats the hash as eight groups of five digits.
func formatFingerprint(data []byte) string {
	sum := sha256.Sum256(data)
	groups := make([]string, 8)
	for i := range groups {
		groups[i] = fmt.Sprintf("%05d", binary.BigEndian.Uint32(sum[4*i:])%100000)
	}
	return strings.Join(groups, " ")
}
