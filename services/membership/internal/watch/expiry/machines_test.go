package expiry

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// What was meant to last raises the alert in its last week. What was made for a short task does not, and neither does a person.
func TestExpiringMachines(t *testing.T) {
	machine := func(age time.Duration, expiry *time.Time) record.User {
		return record.User{Role: bus.Member, Status: bus.Active, Machine: true, CreatedAt: now.Add(-age), ExpiresAt: expiry}
	}
	grant := func(by string, age time.Duration, expiry *time.Time) record.AccountGrant {
		return record.AccountGrant{Account: "shop", GrantedBy: by, GrantedAt: now.Add(-age), ExpiresAt: expiry}
	}
	granted := func(grants ...record.AccountGrant) record.User {
		return machine(400*day, nil).WithAccountGrants(grants)
	}
	edit := func(u record.User, change func(*record.User)) record.User { change(&u); return u }
	asHost := func(u *record.User) { u.Enrollment = &record.Enrollment{Invite: "i"} }
	lastWeek := machine(360*day, in(5*day))
	lastingGrant := grant("direct", 85*day, in(5*day))
	shortGrant := grant("direct", day, in(2*day))

	for _, c := range []struct {
		name     string
		user     record.User
		seenAgo  time.Duration
		isWanted bool
	}{
		{"in its last week", lastWeek, 30 * day, true},
		{"eight days left", machine(360*day, in(8*day)), 0, false},
		{"made for two days", machine(day, in(day)), 0, false},
		{"permanent", machine(360*day, nil), 0, false},
		{"expired", machine(360*day, in(0)), 0, false},
		{"suspended", edit(lastWeek, func(u *record.User) { u.Status = bus.Suspended }), 0, false},
		{"a person", edit(lastWeek, func(u *record.User) { u.Machine = false }), 0, false},
		{"renewed by single sign-on", edit(lastWeek, func(u *record.User) { u.Account = &bus.Account{} }), 0, false},
		{"a host at work", edit(lastWeek, asHost), time.Hour, true},
		{"a host that is gone", edit(lastWeek, asHost), 8 * day, false},
		{"a grant in its last week", granted(lastingGrant), 0, true},
		{"a grant with eight days left", granted(grant("direct", 85*day, in(8*day))), 0, false},
		{"a short grant", granted(shortGrant), 0, false},
		{"a short grant with a token for 90 days", granted(shortGrant).WithLoginTokens(
			[]record.LoginToken{{Account: "shop", CreatedAt: now.Add(-day), ExpiresAt: in(89 * day)}}), 0, false},
		{"an old grant that was changed yesterday", granted(shortGrant).WithLoginTokens(
			[]record.LoginToken{{Account: "shop", CreatedAt: now.Add(-60 * day)}}), 0, true},
		{"a grant that a group's follows", granted(lastingGrant, grant(bus.SSOActor, 90*day, nil)), 0, false},
		{"the grant of a person", edit(granted(lastingGrant), func(u *record.User) { u.Machine = false }), 0, false},
	} {
		_, machines := countExpiringWithinWeek(listUser(t, c.user, c.seenAgo), now)
		if got := machines == 1; got != c.isWanted {
			t.Errorf("%s: expiring is %t", c.name, got)
		}
	}
}

// A token for clients is no successor to that of a leaf node.
func TestSiteNeedsAnotherLeafToken(t *testing.T) {
	old := record.LoginToken{ID: "old", Account: "shop", Leaf: true, CreatedAt: now.Add(-day), ExpiresAt: in(day)}
	for isLeaf, want := range map[bool]string{
		false: "unibusctl token rotate old --expires never --out DIR",
		true:  "unibusctl token revoke old, once its program has a newer token",
	} {
		u := record.User{
			Handle: "store7", Status: bus.Active, Machine: true,
			Grants: &[]record.AccountGrant{{Account: "shop"}},
			Tokens: &[]record.LoginToken{old, {ID: "new", Account: "shop", Leaf: isLeaf, CreatedAt: now}},
		}
		if got := replaceTokenCommand(u, old, now); got != want {
			t.Errorf("the next step is %q, want %q", got, want)
		}
	}
}
