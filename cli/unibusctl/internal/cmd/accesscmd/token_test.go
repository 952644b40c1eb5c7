package accesscmd

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestReplacementTokenKeepsAccountAndLifetime(t *testing.T) {
	created := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	expires := created.Add(90*24*time.Hour - time.Second)
	for want, token := range map[string]bus.LoginTokenInfo{
		"unibusctl token create web --account shop --expires never": {Handle: "web", Account: "shop"},
		"unibusctl token create web --account shop --expires 90d":   {Handle: "web", Account: "shop", CreatedAt: created, ExpiresAt: &expires},
		"unibusctl token create --help":                             {Handle: "site", Account: "shop", Leaf: true},
	} {
		if got := createTokenLike(token); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
