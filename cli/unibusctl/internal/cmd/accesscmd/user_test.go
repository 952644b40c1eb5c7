package accesscmd

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// A user whose expiry has passed on the cluster's clock is shown as expired.
func TestEffectiveStatusUsesClusterClock(t *testing.T) {
	a, _, _ := cmdtest.NewApp()
	now := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC)
	a.Clock = func() time.Time { return now }
	a.ClockOffset.Store(int64(-time.Hour))
	past, soon := now.Add(-2*time.Hour), now.Add(-time.Minute)
	for want, users := range map[string][]bus.UserInfo{
		"active":  {{Status: bus.Active}, {Status: bus.Active, ExpiresAt: &soon}},
		"expired": {{Status: bus.Active, ExpiresAt: &past}, {Status: bus.Active, Expired: true}},
		"revoked": {{Status: bus.Revoked, ExpiresAt: &past}},
	} {
		for _, u := range users {
			if got := effectiveStatus(a, u); got != want {
				t.Errorf("%+v is %s, want %s", u, got, want)
			}
		}
	}
}

// openInviteBackend is a fake backend with an open invite for zoe.
type openInviteBackend struct {
	cmdutil.Backend
	until time.Time
}

func (openInviteBackend) FormerNames(context.Context) ([]bus.FormerName, error) { return nil, nil }

func (openInviteBackend) User(context.Context, string) (bus.UserDetail, error) {
	return bus.UserDetail{}, bus.E(bus.NotFound, "no such user")
}

func (b openInviteBackend) Invites(context.Context) ([]bus.InviteInfo, error) {
	return []bus.InviteInfo{{Handle: "zoe", Status: bus.InviteOpen, ExpiresAt: b.until}}, nil
}

// A dry run uses the cluster's clock, as the real run does.
func TestDryRunOnAWrongClock(t *testing.T) {
	a, _, _ := cmdtest.NewApp()
	now, zoe := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC), bus.Handle("zoe")
	a.Clock = func() time.Time { return now }
	a.ClockOffset.Store(int64(-time.Hour))
	for at, future := range map[time.Time]bool{now.Add(-50 * time.Minute): true, now.Add(-70 * time.Minute): false} {
		if err := validateUserChange(t.Context(), a, openInviteBackend{}, bus.UserInfo{},
			bus.UserPatch{Expires: true, ExpiresAt: &at}, false); (err == nil) != future {
			t.Errorf("an expiry at %s: %v", at, err)
		}
		if err := validateUserChange(t.Context(), a, openInviteBackend{until: at}, bus.UserInfo{},
			bus.UserPatch{Handle: &zoe}, false); (err != nil) != future {
			t.Errorf("the handle of an invite until %s: %v", at, err)
		}
	}
}

// fullDisk is a stdout that accepts no data.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// A script must not take a truncated list of names for a complete one.
func TestUserNamesReportWriteErrors(t *testing.T) {
	a, _, _ := cmdtest.NewApp()
	a.Out = term.NewScreen(fullDisk{})
	if err := printUserNames(a, []bus.UserInfo{{Handle: "ann"}}); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v, want the write error", err)
	}
}

func TestDescribePatchListsChanges(t *testing.T) {
	at := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	admin, handle := bus.Admin, bus.Handle("b")
	u := bus.UserInfo{Handle: "a", Role: bus.Admin}
	got := describePatch(u, bus.UserPatch{Role: &admin, Handle: &handle, Expires: true, ExpiresAt: &at})
	if strings.Join(got, "; ") != "handle: a becomes b; expires: never becomes 2027-01-01T00:00:00Z" {
		t.Errorf("%q", got)
	}
}
