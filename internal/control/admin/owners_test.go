package admin

import (
	"testing"

	"unibus.internal/bus"
)

func TestOwnersGetOnlyHintsThatTheyCanFollow(t *testing.T) {
	const kept = "kept"
	for _, c := range []struct {
		account    bus.AppAccount
		hint, want string
	}{
		{"shop", "unibusctl user list", ""},
		{"shop", "unibusctl user revoke UABC", ""},
		{"shop", "unibusctl token revoke 1; otherwise: unibusctl user set bob --machine", ""},
		{"shop", "unibusctl user show bob", "unibusctl user show bob --account shop"},
		{"shop", "unibusctl token list --user shop-web", "unibusctl token list --user shop-web --account shop"},
		{"", "unibusctl user show bob", ""},
		{"shop", "to allow that: unibusctl account grant shop bob --full", kept},
		{"shop", "an admin runs: unibusctl user set KEY --no-home", kept},
		{"shop", "choose a different username", kept},
	} {
		if c.want == kept {
			c.want = c.hint
		}
		if got := hintForOwner(c.hint, c.account); got != c.want {
			t.Errorf("%q becomes %q, want %q", c.hint, got, c.want)
		}
	}
}
