package access_test

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// level7Fixture has records as level 7 stored them. An hour ago Ann, an admin whose access expires tomorrow, could have
// granted something to Bob, who owns the room mine. The operator created everything else.
type level7Fixture struct {
	ann, bob     record.User
	ops          bus.Room
	annIn, bobIn record.Membership
	audit        []bus.AuditEntry
	now          time.Time
}

func (l *level7Fixture) at(hours time.Duration) *time.Time { return new(l.now.Add(hours * time.Hour)) }

func (l *level7Fixture) addAuditEntry(hours time.Duration, actor string, user record.User, detail string) {
	l.audit = append(l.audit, bus.AuditEntry{At: *l.at(hours), Actor: actor, User: user.Key.NKey(), Detail: detail})
}

func TestViolations(t *testing.T) {
	const remove, unset = "unibusctl room remove ops bob", "unibusctl room set ops --grant-to ''"
	added := func(l *level7Fixture) { l.bobIn.AddedBy = l.ann.Key.NKey() }
	account := func(u *record.User, now time.Time) {
		u.Account = &bus.Account{Issuer: "https://id.example", Client: "unibus", Subject: "s", SignedInAt: now, SeenAt: now}
	}
	for name, c := range map[string]struct {
		edit func(l *level7Fixture)
		want string
	}{
		"nothing":                    {func(*level7Fixture) {}, ""},
		"a permanent member":         {added, remove},
		"a member for an hour":       {func(l *level7Fixture) { added(l); l.bobIn.ExpiresAt = l.at(1) }, ""},
		"a member for two days":      {func(l *level7Fixture) { added(l); l.bobIn.ExpiresAt = l.at(48) }, remove},
		"a member who expires first": {func(l *level7Fixture) { added(l); l.bob.ExpiresAt = l.at(1) }, ""},
		"a former member":            {func(l *level7Fixture) { added(l); l.bobIn.Status = bus.Removed }, ""},
		"in an archived room":        {func(l *level7Fixture) { added(l); l.ops.Status = bus.RoomArchived }, ""},
		"her expiry came before": {func(l *level7Fixture) {
			added(l)
			l.addAuditEntry(-2, "direct", l.ann, "expiry")
		}, remove},
		"her expiry came later":       {func(l *level7Fixture) { added(l); l.addAuditEntry(0, "direct", l.ann, "expiry") }, ""},
		"somebody else has prolonged": {func(l *level7Fixture) { added(l); l.addAuditEntry(0, "direct", l.bob, "expiry") }, ""},
		"a permanent user": {func(l *level7Fixture) {
			l.bob.CreatedBy = l.ann.Key.NKey()
		}, "unibusctl user set bob --expires 2026-11-24T12:00:00Z"},
		"a permanent user, confirmed": {func(l *level7Fixture) {
			l.bob.CreatedBy = l.ann.Key.NKey()
			l.addAuditEntry(0, "direct", l.bob, "expiry")
		}, ""},
		"a permanent user, she has left": {func(l *level7Fixture) {
			l.bob.CreatedBy, l.ann.ExpiresAt = l.ann.Key.NKey(), l.at(0)
		}, "unibusctl user revoke bob"},
		"she has prolonged a user": {func(l *level7Fixture) {
			l.addAuditEntry(0, l.ann.Key.NKey(), l.bob, "expiry")
		}, "unibusctl user set bob --expires 2026-11-24T12:00:00Z"},
		"grant_to by the operator": {func(l *level7Fixture) {
			l.ops.GrantTo, l.audit = "mine", []bus.AuditEntry{{Room: "ops", Actor: "direct"}}
		}, ""},
		"grant_to by her": {func(l *level7Fixture) {
			l.ops.GrantTo, l.audit = "mine", []bus.AuditEntry{{Room: "ops", Actor: l.ann.Key.NKey()}}
		}, unset},
		"grant_to of a writer's room": {func(l *level7Fixture) { l.ops.GrantTo = "mine" }, unset},
		"grant_to of an owner's room": {func(l *level7Fixture) { l.ops.GrantTo, l.bobIn.Role = "mine", bus.Owner }, ""},
		"grant_to set again":          {func(l *level7Fixture) { l.ops.GrantTo, l.ops.GrantToBy = "mine", "direct" }, ""},
		"he has pinned himself": {func(l *level7Fixture) {
			account(&l.bob, l.now)
			l.bobIn.AddedBy = l.bob.Key.NKey()
		}, remove},
		"a group has added him": {func(l *level7Fixture) { account(&l.bob, l.now); l.bobIn.AddedBy = bus.SSOActor }, ""},
		"an owner by a group made another": {func(l *level7Fixture) {
			added(l)
			account(&l.ann, l.now)
			l.ann.Role, l.annIn.AddedBy, l.bobIn.Role = bus.Member, bus.SSOActor, bus.Owner
		}, remove},
	} {
		v := accesstest.New(t)
		l := &level7Fixture{ann: goodUser(newKey(t), "ann"), bob: goodUser(newKey(t), "bob"), now: v.T}
		l.ann.Role, l.ann.ExpiresAt, l.bob.CreatedAt = bus.Admin, l.at(24), *l.at(-1)
		l.ops = bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Creator: l.ann.Key}
		l.annIn = record.Membership{
			V: 1, Room: "ops", User: l.ann.Key, Role: bus.Owner, Status: bus.Present,
			AddedAt: *l.at(-3), AddedBy: "direct",
		}
		l.bobIn = record.Membership{
			V: 1, Room: "ops", User: l.bob.Key, Role: bus.Writer, Status: bus.Present,
			AddedAt: *l.at(-1), AddedBy: "direct",
		}
		c.edit(l)
		for key, record := range map[string]any{
			l.ann.Key.Hex(): l.ann, l.bob.Key.Hex(): l.bob, access.RoomKey("ops"): l.ops,
			access.RoomKey("mine"):             bus.Room{V: 1, ID: "mine", Status: bus.RoomActive, Creator: l.bob.Key},
			access.MemberKey("ops", l.ann.Key): l.annIn, access.MemberKey("ops", l.bob.Key): l.bobIn,
			access.SSOKey: bus.SSO{V: 1, SSOSettings: bus.SSOSettings{Groups: []bus.SSOGroup{{
				Group: "devs",
				Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}},
			}}}},
		} {
			put(t, v, 1, key, encode(t, record))
		}
		var got []string
		for _, found := range access.Violations(v.State(), l.audit) {
			got = append(got, found.End)
		}
		if strings.Join(got, "; ") != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
