package backup

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
)

// The plan of a recovery names the admins whose keys will work, and nobody else.
func TestAdminsAfterARestore(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	earlier, later := now.Add(-time.Hour), now.Add(time.Hour)
	for name, tc := range map[string]struct {
		change  func(*record.User)
		revoked []string
		want    []bus.Handle
	}{
		"active":                 {want: []bus.Handle{"ann"}},
		"expires later":          {change: func(u *record.User) { u.ExpiresAt = &later }, want: []bus.Handle{"ann"}},
		"expired":                {change: func(u *record.User) { u.ExpiresAt = &earlier }},
		"member":                 {change: func(u *record.User) { u.Role = bus.Member }},
		"suspended":              {change: func(u *record.User) { u.Status = bus.Suspended }},
		"revoked":                {change: func(u *record.User) { u.Status, u.RevokedAt = bus.Revoked, &earlier }},
		"revoked by the restore": {revoked: []string{"ann"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newOneUserCluster(t)
			c.setRole(bus.Admin)
			if tc.change != nil {
				tc.change(&c.user)
			}
			snap, err := c.Snapshot(t.Context())
			if err != nil || len(snap.Users().Users()) != 1 {
				t.Fatalf("the snapshot lacks the user: %v", err)
			}
			backup := Restorable{snap: snap}
			if got := backup.Admins(tc.revoked, now); !slices.Equal(got, tc.want) {
				t.Errorf("the admins are %v, want %v", got, tc.want)
			}
		})
	}
}

// The preview of a recovery lists the tokens that the operator can re-enable, and no others.
func TestLoginTokensOfABackup(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	c := newOneUserCluster(t)
	c.setRole(bus.Admin)
	by := c.user.Key.NKey()
	c.user = c.user.WithLoginTokens([]record.LoginToken{
		{ID: "00000000000000a1", CreatedBy: by, Ended: bus.TokenRevoked},
		{ID: "00000000000000a2", CreatedBy: by, ExpiresAt: &now},
		{ID: "00000000000000a3", CreatedBy: by, Name: "laptop"},
	})
	snap, err := c.Snapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	backup := Restorable{snap: snap}
	want := []rescue.RestoredToken{{ID: "00000000000000a3", Name: "laptop", Handle: "ann"}}
	if got := backup.LoginTokens(nil, now); !slices.Equal(got, want) {
		t.Errorf("the tokens are %+v, want %+v", got, want)
	}
	if got := backup.LoginTokens([]string{"ann"}, now); len(got) > 0 {
		t.Errorf("a revoked user has the tokens %+v", got)
	}
}
