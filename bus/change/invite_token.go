package change

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"

	"unibus.internal/bus"
)

// inviteToken is the token of an invite: ubi_<id>_<secret>. The secret has 160 random
// bits.
type inviteToken struct{ id, secret string }

var (
	secretEncoding     = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
	inviteTokenPattern = regexp.MustCompile(`^ubi_([0-9a-f]{16})_([a-z2-7]{32})$`)
)

func parseInviteToken(s string) (inviteToken, error) {
	m := inviteTokenPattern.FindStringSubmatch(s)
	if m == nil {
		return inviteToken{}, invalidInviteError("not an invite token")
	}
	return inviteToken{m[1], m[2]}, nil
}

func newInviteToken() (inviteToken, error) {
	const idSize, secretSize = 8, 20 // bytes; see inviteTokenPattern
	raw := make([]byte, idSize+secretSize)
	if _, err := rand.Read(raw); err != nil {
		return inviteToken{}, bus.E(bus.Internal, "generate an invite token: %w", err)
	}
	return inviteToken{id: hex.EncodeToString(raw[:idSize]), secret: secretEncoding.EncodeToString(raw[idSize:])}, nil
}

func (t inviteToken) String() string { return "ubi_" + t.id + "_" + t.secret }

func (t inviteToken) hash() string {
	h := sha256.Sum256([]byte(strings.Join([]string{"unibus/v1/invite", t.id, t.secret}, "\x00")))
	return fmt.Sprintf("%x", h)
}
