package roomkeys

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// An appointment that may predate an interruption of the admin's rights is rejected, until the appointee is made an
// owner again.
func TestAppointmentEndsWithItsAdmin(t *testing.T) {
	v := accesstest.New(t)
	ago := func(hours time.Duration) *time.Time { return new(v.T.Add(-hours * time.Hour)) }
	adminKey, holder := accesstest.Key(t), accesstest.Key(t)
	for name, c := range map[string]struct {
		edit func(*record.User, *record.Membership)
		void bool
	}{
		"an admin all the time":       {func(*record.User, *record.Membership) {}, false},
		"suspended before":            {func(u *record.User, _ *record.Membership) { u.InterruptedAt = ago(4) }, false},
		"suspended and resumed":       {func(u *record.User, _ *record.Membership) { u.InterruptedAt = ago(2) }, true},
		"demoted and promoted":        {func(u *record.User, _ *record.Membership) { u.AdminSince = ago(2) }, true},
		"resumed, then added again":   {func(u *record.User, m *record.Membership) { u.InterruptedAt, m.AddedAt = ago(2), *ago(1) }, false},
		"resumed, then made an owner": {func(u *record.User, m *record.Membership) { u.InterruptedAt, m.OwnerSince = ago(2), ago(1) }, false},
		"signed with a newer key":     {func(u *record.User, _ *record.Membership) { u.InterruptedAt, u.CreatedAt = ago(2), *ago(1) }, false},
	} {
		admin := accesstest.User(adminKey, "ann")
		admin.Role = bus.Admin
		m := record.Membership{V: 1, Room: "vault", User: holder, Role: bus.Owner, Status: bus.Present, AddedAt: *ago(3)}
		c.edit(&admin, &m)
		v.Put(1, adminKey.Hex(), accesstest.Encode(t, admin))
		v.Put(2, access.RoomKey("vault"),
			accesstest.Encode(t, bus.Room{V: 1, ID: "vault", Status: bus.RoomActive, Encrypted: true, Creator: adminKey}))
		v.Put(3, access.MemberKey("vault", holder), accesstest.Encode(t, m))
		// Later checks refuse this roster for other reasons.
		err := checkSuccessor(v.State(), &seal.Roster{
			Room: "vault", Epoch: 1, Signer: holder,
			Appointed: &seal.Appointment{Admin: adminKey},
		}, nil)
		if void := err != nil && strings.Contains(err.Error(), "void"); void != c.void {
			t.Errorf("%s: %v", name, err)
		}
	}
}
