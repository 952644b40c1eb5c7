package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Revoking a user lists their leftover invites, invitations and ownerless rooms, each with the next command.
func TestLeftoverGrantsAreListed(t *testing.T) {
	a, out, _ := testApp()
	left := bus.Change{Remains: &bus.AccessLossImpact{
		Invites:     []bus.InviteInfo{{ID: "9f86d081884c7d65", Role: bus.Member, Handle: "zoe"}},
		Invitations: []bus.OpenInvitation{{Room: "ops", Handle: "bob", Role: bus.Reader}},
		Rooms:       []bus.RoomID{"lab"},
	}}
	printAccessLossImpact(a, bus.Change{})
	printAccessLossImpact(a, left)
	for _, want := range []string{
		"9f86d081884c7d65 for member zoe is dead", "unibusctl room add ops bob --role reader", "unibusctl room add lab USER --role owner",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing in:\n%s", want, out)
		}
	}
	out.Reset()
	a.JSON = true
	if printAccessLossImpact(a, left); out.Len() != 0 {
		t.Errorf("beside JSON: %s", out)
	}
}

// exposedHookBackend is a fake backend with one hook, whose secret the user has seen.
type exposedHookBackend struct{ backend }

func (exposedHookBackend) Hooks(_ context.Context, q bus.HookQuery) ([]bus.HookInfo, error) {
	if q.SeenBy != "UMAL" {
		return nil, nil
	}
	return []bus.HookInfo{{Room: "alerts", Name: "backup"}}, nil
}

// A dry run of a revoke lists the hooks that the real run would end, or leave.
func TestDryRunRevokeListsHooks(t *testing.T) {
	u := bus.UserDetail{UserInfo: bus.UserInfo{Handle: "mal", NKey: "UMAL"}}
	for revoke, want := range map[bool]string{true: "revoke hook backup of room alerts", false: "hook backup of room alerts stays"} {
		if got, err := describeExposedHooks(t.Context(), exposedHookBackend{}, u,
			revoke); err != nil || len(got) != 1 || !strings.HasPrefix(got[0], want) {
			t.Errorf("--hooks=%t: %q, %v", revoke, got, err)
		}
	}
}

// A user whose expiry has passed on the cluster's clock is shown as expired.
func TestEffectiveStatusUsesClusterClock(t *testing.T) {
	a, _, _ := testApp()
	now := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC)
	a.Now = func() time.Time { return now }
	a.clockOffset.Store(int64(-time.Hour))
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
	backend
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
	a, _, _ := testApp()
	now, zoe := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC), bus.Handle("zoe")
	a.Now = func() time.Time { return now }
	a.clockOffset.Store(int64(-time.Hour))
	for at, future := range map[time.Time]bool{now.Add(-50 * time.Minute): true, now.Add(-70 * time.Minute): false} {
		if err := validateUserChange(t.Context(), a, exposedHookBackend{}, bus.UserInfo{},
			bus.UserPatch{Expires: true, ExpiresAt: &at}, false); (err == nil) != future {
			t.Errorf("an expiry at %s: %v", at, err)
		}
		if err := validateUserChange(t.Context(), a, openInviteBackend{until: at}, bus.UserInfo{},
			bus.UserPatch{Handle: &zoe}, false); (err != nil) != future {
			t.Errorf("the handle of an invite until %s: %v", at, err)
		}
	}
}

// A world-writable CA or profile causes a warning, because anyone who changes it can impersonate the cluster.
func TestWorldWritableFileWarns(t *testing.T) {
	a, _, errw := testApp()
	file := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for mode, warns := range map[os.FileMode]bool{0o644: false, 0o664: false, 0o666: true} {
		errw.Reset()
		if err := os.Chmod(file, mode); err != nil {
			t.Fatal(err)
		}
		if warnIfWorldWritable(a, file, ""); strings.Contains(errw.String(), "chmod o-w "+file) != warns {
			t.Errorf("%v: %q", mode, errw)
		}
	}
}

// fullDisk is a stdout that accepts no data.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// A script must not take a truncated list of names for a complete one.
func TestUserNamesReportWriteErrors(t *testing.T) {
	a, _, _ := testApp()
	a.Out = term.NewScreen(fullDisk{})
	if err := printUserNames(a, []bus.UserInfo{{Handle: "ann"}}); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v, want the write error", err)
	}
}
