package change

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// An admin whose access expires cannot grant longer access to anybody, including themselves.
func TestExpiringAdminCannotGrantLongerAccess(t *testing.T) {
	me, other := newKey(t), newKey(t)
	now := time.Now()
	at := func(d time.Duration) *time.Time { t := now.Add(d); return &t }
	user := func(k bus.UserKey, role bus.Role, end *time.Time) record.User {
		u := goodUser(k, "ann")
		u.Role, u.ExpiresAt = role, end
		return u
	}
	soon, later, never := at(time.Hour), at(2*time.Hour), (*time.Time)(nil)
	guest := user(me, bus.Admin, soon)
	suspended := user(other, bus.Admin, never)
	suspended.Status = bus.Suspended
	account := func(k bus.UserKey, role bus.Role) record.User {
		u := user(k, role, soon)
		u.Account = &bus.Account{
			Issuer: "https://id.example", Client: "unibus", Subject: k.Hex(), SignedInAt: now,
			SeenAt: now,
		}
		return u
	}
	for name, c := range map[string]struct {
		by, was, is record.User
		want        bool
	}{
		"a lasting admin":                   {user(me, bus.Admin, never), user(other, bus.Member, soon), user(other, bus.Admin, never), false},
		"themselves, for ever":              {guest, guest, user(me, bus.Admin, never), true},
		"themselves, for ever, as a member": {guest, guest, user(me, bus.Member, never), true},
		"themselves, longer":                {guest, guest, user(me, bus.Admin, later), true},
		"themselves, shorter":               {guest, guest, user(me, bus.Admin, at(time.Minute)), false},
		"themselves, nothing new":           {guest, guest, guest, false},
		"a new admin":                       {guest, record.User{}, user(other, bus.Admin, never), true},
		"a new admin, until then":           {guest, record.User{}, user(other, bus.Admin, soon), false},
		"a new member":                      {guest, record.User{}, user(other, bus.Member, never), true},
		"a member becomes admin":            {guest, user(other, bus.Member, never), user(other, bus.Admin, never), true},
		"an admin stays longer":             {guest, user(other, bus.Admin, soon), user(other, bus.Admin, later), true},
		"an admin as before":                {guest, user(other, bus.Admin, never), user(other, bus.Admin, never), false},
		"a member stays longer":             {guest, user(other, bus.Member, soon), user(other, bus.Member, never), true},
		"a member stays until then":         {guest, user(other, bus.Member, at(time.Minute)), user(other, bus.Member, soon), false},
		"an admin is resumed":               {guest, suspended, user(other, bus.Admin, never), true},
		"an admin is suspended":             {guest, user(other, bus.Admin, never), suspended, false},
		"an account becomes admin":          {guest, account(other, bus.Member), account(other, bus.Admin), true},
		"an account makes another admin":    {account(me, bus.Admin), account(other, bus.Member), account(other, bus.Admin), false},
		"an account adds a member":          {account(me, bus.Admin), record.User{}, user(other, bus.Member, never), false},
		"an account adds an admin":          {account(me, bus.Admin), record.User{}, user(other, bus.Admin, never), true},
		"an account frees itself":           {account(me, bus.Admin), account(me, bus.Admin), user(me, bus.Member, never), true},
	} {
		v := accesstest.New(t)
		v.Put(1, me.Hex(), encode(t, c.by))
		if err := mayChangeUser(v.State(), Caller{Name: me.NKey(), Key: me}, c.was,
			c.is); (bus.CodeOf(err) == bus.Forbidden) != c.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}
