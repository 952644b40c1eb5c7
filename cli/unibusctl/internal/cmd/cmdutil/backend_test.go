package cmdutil

import (
	"context"
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestParseTimeOrDuration(t *testing.T) {
	a, _, _ := testApp()
	now := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC)
	a.Clock = func() time.Time { return now }
	for _, tt := range []struct {
		s    string
		sign int
		want time.Time
	}{
		{"2027-02-01", 1, time.Date(2027, 2, 1, 0, 0, 0, 0, time.UTC)},
		{"2027-02-01T10:00:00+02:00", 1, time.Date(2027, 2, 1, 8, 0, 0, 0, time.UTC)},
		{"36h", 1, now.Add(36 * time.Hour)},
		{"30d", 1, now.Add(30 * 24 * time.Hour)},
		{"7d", -1, now.Add(-7 * 24 * time.Hour)},
		{"", 1, time.Time{}},
		{"-1h", 1, time.Time{}},
		{"0", 1, time.Time{}},
		{"+3d", 1, time.Time{}},
		{"3d4h", 1, time.Time{}},
		{"99999999d", 1, time.Time{}},
		{"tomorrow", 1, time.Time{}},
	} {
		got, err := a.parseTimeOrDuration(tt.s, tt.sign)
		if !got.Equal(tt.want) || (err != nil) != tt.want.IsZero() {
			t.Errorf("%q: %s, %v", tt.s, got, err)
		}
	}
}

// slowClockBackend is a fake backend whose clock is an hour behind the local clock.
type slowClockBackend struct {
	Backend
	*App
}

func (b slowClockBackend) Me(context.Context) (bus.UserDetail, error) {
	b.recordClockOffset(-time.Hour)
	return bus.UserDetail{}, nil
}

// A ten-minute membership lasts ten minutes even if the local clock is wrong. An absolute time is kept, and a
// secret's lifetime is computed from the cluster's clock.
func TestDeadlinesOnAWrongClock(t *testing.T) {
	a, _, _ := testApp()
	now := time.Date(2027, 1, 10, 12, 0, 0, 0, time.UTC)
	a.Clock = func() time.Time { return now }
	for spec, want := range map[string]struct {
		end  time.Time
		left time.Duration
	}{
		"10m":               {now.Add(-50 * time.Minute), 10 * time.Minute},
		"2027-01-10T13:00Z": {now.Add(time.Hour), 2 * time.Hour},
	} {
		a.ClockOffset.Store(0)
		d, err := a.ParseDeadline(spec)
		if err != nil {
			t.Fatal(err)
		}
		left, err := d.Remaining(t.Context(), a, slowClockBackend{App: a})
		if err != nil || left != want.left {
			t.Errorf("a secret for %s lives for %s, %v, want %s", spec, left, err, want.left)
		}
		at, err := d.ResolveTime(t.Context(), a, slowClockBackend{App: a})
		if err != nil || !at.Equal(want.end) {
			t.Errorf("%s ends at %s, %v, want %s", spec, at, err, want.end)
		}
	}
}

// Repeating `room add` keeps the expiry of a temporary membership, also for a user who is only invited.
func TestFindMemberHasRoleAndExpiry(t *testing.T) {
	at := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	members := []bus.MemberInfo{
		{Handle: "bob", SignPub: bus.UserKey{1}, Role: bus.Owner, Status: bus.Removed},
		{Handle: "bob", SignPub: bus.UserKey{4}, Role: bus.Owner, Status: bus.Invited, UserStatus: bus.Revoked},
		{Handle: "bob", SignPub: bus.UserKey{2}, Role: bus.Writer, Status: bus.Present, ExpiresAt: &at},
		{Handle: "eve", SignPub: bus.UserKey{3}, Role: bus.Reader, Status: bus.Invited, ExpiresAt: &at},
	}
	for user, role := range map[string]bus.RoomRole{
		"bob": bus.Writer, (bus.UserKey{2}).NKey(): bus.Writer,
		(bus.UserKey{2}).Hex(): bus.Writer, "eve": bus.Reader,
	} {
		if g := FindMember(members, user); g.Role != role || g.ExpiresAt != &at {
			t.Errorf("%s: %+v", user, g)
		}
	}
	if g := FindMember(members, "zoe"); g.Role != "" {
		t.Errorf("a stranger: %+v", g)
	}
}
