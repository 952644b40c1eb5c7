package accesscmd

import (
	"context"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// oneUser is a backend with a single user, so that the test needs no cluster or identity provider.
type oneUser struct {
	cmdutil.Backend
	user bus.UserInfo
}

func (u oneUser) User(context.Context, string) (bus.UserDetail, error) {
	return bus.UserDetail{UserInfo: u.user}, nil
}

// A copy gets the original's quota and the expiry that an admin has set, but not the deadline for its next single sign-on.
func TestCopyHasFixedExpiryAndQuota(t *testing.T) {
	nextSignIn := time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	fixed := nextSignIn.AddDate(1, 0, 0)
	for name, c := range map[string]struct {
		expiresAt *time.Time
		sso       *bus.Account
		want      string
	}{
		"an expiry":                    {&fixed, nil, formatExpiry(&fixed)},
		"single sign-on":               {&nextSignIn, &bus.Account{}, formatExpiry(nil)},
		"single sign-on and an expiry": {&nextSignIn, &bus.Account{Until: &fixed}, formatExpiry(&fixed)},
	} {
		a, _, stderr := cmdtest.NewApp()
		a.Clock = time.Now
		b := oneUser{user: bus.UserInfo{
			Handle: "orders", Role: bus.Member, Status: bus.Active, Machine: true, Budget: 5, ExpiresAt: c.expiresAt, Account: c.sso,
		}}
		m := machineAccess{username: "orders-2"}
		if err := m.copyAccess(t.Context(), a, b, "orders"); err != nil {
			t.Fatal(name, err)
		}
		patch, err := m.userPatch(t.Context(), a, b)
		if got := formatExpiry(patch.ExpiresAt); err != nil || got != c.want || patch.Budget == nil || *patch.Budget != 5 {
			t.Errorf("%s: got %+v, %v; want expiry %s and quota 5", name, patch, err, c.want)
		}
		if warns := strings.Contains(stderr.String(), "uses single sign-on"); warns != (c.sso != nil) {
			t.Errorf("%s: it printed %q", name, stderr)
		}
	}
}
