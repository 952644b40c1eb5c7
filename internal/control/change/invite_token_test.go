package change

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/secrets"
)

// FuzzInviteToken: each token has only one valid spelling. Its id is a plain key of
// the bucket, and its secret has 160 bits.
func FuzzInviteToken(f *testing.F) {
	const good = "ubi_5f0c1f2e3d4c5b6a_abcdefghijklmnopqrstuvwxyz234567"
	for _, s := range []string{
		good, good + "\n", " " + good, strings.ToUpper(good), good[4:], good + "a", "ubi_*_>",
		"ubi__", strings.ReplaceAll(good, "5", "５"), "",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		token, err := parseInviteToken(s)
		if err != nil {
			if bus.CodeOf(err) != bus.Unauthenticated || token != (inviteToken{}) ||
				(len(s) > 8 && strings.Contains(err.Error(), s)) {
				t.Errorf("%q: %+v, %v", s, token, err)
			}
			return
		}
		secret, err := secrets.Encoding.DecodeString(token.secret)
		if err != nil || len(secret) != 20 || token.String() != s || !inviteIDPattern.MatchString(token.id) {
			t.Errorf("%q reads as %+v: %v", s, token, err)
		}
	})
}
