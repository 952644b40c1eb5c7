package change

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"

	"unibus.internal/bus/wire/secrets"
)

// inviteToken is the token of an invite: ubi_<id>_<secret>. The secret has 160 random bits.
type inviteToken struct{ id, secret string }

var inviteTokenPattern = regexp.MustCompile(`^ubi_([0-9a-f]{16})_([a-z2-7]{32})$`)

func parseInviteToken(s string) (inviteToken, error) {
	m := inviteTokenPattern.FindStringSubmatch(s)
	if m == nil {
		return inviteToken{}, invalidInviteError("not an invite token")
	}
	return inviteToken{m[1], m[2]}, nil
}

func newInviteToken() inviteToken { return inviteToken{id: secrets.NewID(), secret: secrets.New()} }

func (t inviteToken) String() string { return "ubi_" + t.id + "_" + t.secret }

// hash returns the hash of the token that the invite's record stores in place of the secret.
func (t inviteToken) hash() string {
	h := sha256.Sum256([]byte(strings.Join([]string{"unibus/v1/invite", t.id, t.secret}, "\x00")))
	return fmt.Sprintf("%x", h)
}
