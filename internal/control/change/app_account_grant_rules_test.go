package change

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

func rebuildHost(former record.User, invited bus.AccountRights, now time.Time) record.User {
	c := transition.New(record.InviteActor, now)
	return c.GrantToHost(record.User{}, []bus.AccountAccess{{Account: "shop", AccountRights: invited}}, former)
}

// Rebuilding a host gives it no more than both its invite and its former key had.
func TestRebuiltHostKeepsLimitsOfGrants(t *testing.T) {
	now := time.Now()
	allow := func(pattern string) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{pattern}}}
	}
	for _, c := range []struct {
		had       string
		isRevoked bool
		want      string // empty: no access
	}{
		{had: "a.b", want: "a.b"},
		{had: ">", want: "a.>"},
		{had: "b.>"},
		{had: "a.>", isRevoked: true},
	} {
		old := record.AccountGrant{Account: "shop", AccountRights: allow(c.had)}
		if c.isRevoked {
			old.EndedAt, old.RevokedBy = &now, "direct"
		}
		former := record.User{}.WithAccountGrants([]record.AccountGrant{old})
		rebuilt := rebuildHost(former, allow("a.>"), now)
		if got, _ := rebuilt.GrantFor("shop", now); strings.Join(got.Publish.Allow, "") != c.want {
			t.Errorf("%+v: the new key has %+v", c, got)
		}
	}
}

// A user at the limit gets a new token in place of one that has ended, and never in place of one that works.
func TestLoginTokenLimit(t *testing.T) {
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.NewestLevel)
	u := record.User{Key: record.RandomPublicKey(), Status: bus.Active}
	add := func(n bus.NewLoginToken) (err error) {
		_, token := record.GenerateLoginToken()
		u, err = addLoginToken(state, u.Key.NKey(), u, token, n)
		return err
	}
	for n := range record.MaxLoginTokens {
		if err := add(bus.NewLoginToken{TTL: time.Duration(30-n) * time.Hour}); err != nil {
			t.Fatal(err)
		}
	}
	if err := add(bus.NewLoginToken{}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("one token too many: %v", err)
	}
	state.Now = state.Now.Add(11*time.Hour + time.Minute)
	if err := add(bus.NewLoginToken{}); err != nil || countValidTokens(u, state.Now) != record.MaxLoginTokens {
		t.Errorf("%d valid tokens after one has expired: %v", countValidTokens(u, state.Now), err)
	}
}

// limitedUser returns a user whose grant for shop allows 5 connections, at level 10.
func limitedUser(t *testing.T) (access.State, record.User) {
	t.Helper()
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.NewestLevel)
	request := limitTo(5)
	request.Rights = &bus.AccountRights{Mode: bus.AccountFull}
	u, err := grantAccount(state, "direct", record.User{Key: record.RandomPublicKey(), Status: bus.Active}, "shop", request)
	if err != nil {
		t.Fatal(err)
	}
	return state, u
}

func limitTo(limit bus.ConnectionLimit) bus.GrantChange {
	return bus.GrantChange{MaxConnections: &limit}
}

// Only a command that names the limit changes it. It outlasts other changes, a revoke, and the rebuilding of a host.
func TestConnectionLimitStaysUnlessNamed(t *testing.T) {
	state, limited := limitedUser(t)
	revoked, err := revokeAccount(state, "direct", limited, "shop")
	if err != nil {
		t.Fatal(err)
	}
	subscribeOnly := bus.AccountRights{Mode: bus.AccountSubscribeOnly}
	for name, c := range map[string]struct {
		user   record.User
		change bus.GrantChange
		want   bus.ConnectionLimit
	}{
		"other rights":   {limited, bus.GrantChange{Rights: &subscribeOnly}, 5},
		"an expiry":      {limited, bus.GrantChange{Expires: true, ExpiresAt: new(state.Now.Add(time.Hour))}, 5},
		"after a revoke": {revoked, bus.GrantChange{}, 5},
		"another limit":  {limited, limitTo(2), 2},
		"no limit":       {limited, limitTo(0), 0},
	} {
		u, err := grantAccount(state, "direct", c.user, "shop", c.change)
		if got, ok := u.GrantFor("shop", state.Now); err != nil || !ok || got.MaxConnections != c.want {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
	for _, invited := range []bus.AccountRights{{Mode: bus.AccountFull}, subscribeOnly} {
		rebuilt := rebuildHost(limited, invited, state.Now).AccountGrants()
		if rebuilt[0].MaxConnections != 5 {
			t.Errorf("a host that is rebuilt with %s has %s", invited, rebuilt[0].MaxConnections)
		}
	}
}

// Whoever may not give a grant may lower its limit, and may not raise or remove it.
func TestHigherConnectionLimitIsWider(t *testing.T) {
	state, u := limitedUser(t)
	temporaryAdmin := record.User{
		V: record.UserVersion, Key: newKey(t), Handle: "tess", Role: bus.Admin, Status: bus.Active, ExpiresAt: new(state.Now.Add(time.Hour)),
	}
	state = state.Fork().With(temporaryAdmin.Key.Hex(), encode(t, temporaryAdmin))
	for limit, isAllowed := range map[bus.ConnectionLimit]bool{4: true, 5: true, 6: false, 0: false} {
		if _, err := grantAccount(state, temporaryAdmin.Key.NKey(), u, "shop", limitTo(limit)); (err == nil) != isAllowed {
			t.Errorf("%s: %v", limit, err)
		}
	}
}

// groupMember returns a user of single sign-on whose group has shop in full.
func groupMember() record.User {
	return record.User{Key: record.RandomPublicKey(), Status: bus.Active, Account: &bus.Account{}}.WithAccountGrants([]record.AccountGrant{
		{Account: "shop", Mode: bus.AccountFull, GrantedBy: bus.SSOActor},
	})
}

// A limit of connections never turns a grant from a group into one that outlasts the group.
func TestConnectionLimitLeavesGroupGrant(t *testing.T) {
	state, _ := limitedUser(t)
	u, err := grantAccount(state, "direct", groupMember(), "shop", limitTo(5))
	if got, _ := u.GrantFor("shop", state.Now); err != nil || !got.IsByGroup() || got.MaxConnections != 5 {
		t.Errorf("a limit: %+v, %v", got, err)
	}
	if u, err := grantAccount(state, "direct", u, "shop", limitTo(0)); err != nil || len(u.AccountGrants()) != 1 {
		t.Errorf("no limit: %+v, %v", u.AccountGrants(), err)
	}
}

// Exceptions to exceptions cannot fill a user's record, neither by their number nor by their patterns.
func TestGrantsInSequenceAreBounded(t *testing.T) {
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.NewestLevel)
	for patterns, want := range map[int]int{1: 4, 50: 2} {
		u, accepted := record.User{Key: record.RandomPublicKey(), Status: bus.Active}, 0
		for n := range 6 {
			rights := bus.AccountRights{Mode: bus.AccountPatterns}
			for i := range patterns {
				rights.Publish.Allow = append(rights.Publish.Allow, fmt.Sprintf("%050d.%050d", n, i))
			}
			rights = rights.WithExplicitAllowAll()
			c := bus.GrantChange{Rights: &rights, Expires: true, ExpiresAt: new(state.Now.Add(time.Duration(9-n) * time.Hour)), Temporary: true}
			if next, err := grantAccount(state, "direct", u, "shop", c); err == nil {
				u = next
				accepted++
			}
		}
		if accepted != want {
			t.Errorf("%d grants with %d patterns follow each other, want %d", accepted, patterns, want)
		}
	}
}

// A short exception to a revoke does not become the rights from which the next grant starts.
func TestExceptionKeepsRevokedRights(t *testing.T) {
	start := time.Now()
	at := func(d time.Duration) access.State {
		return access.NewTable(access.Keep{}).At(start.Add(d), stream.NewestLevel)
	}
	must := func(u record.User, err error) record.User {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	u := record.User{Key: record.RandomPublicKey(), Status: bus.Active}
	u = must(grantAccount(at(0), "direct", u, "shop", bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountSubscribeOnly}}))
	u = must(revokeAccount(at(0), "direct", u, "shop"))
	exception := bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}, Expires: true, ExpiresAt: new(start.Add(time.Hour)), Temporary: true}
	u = must(grantAccount(at(0), "direct", u, "shop", exception))
	u = must(grantAccount(at(0), "direct", u, "shop", bus.GrantChange{Expires: true, ExpiresAt: new(start.Add(2 * time.Hour))}))
	if g, _ := u.GrantFor("shop", start.Add(90*time.Minute)); g.Mode != bus.AccountFull {
		t.Errorf("during the exception: %+v", g)
	}
	later := at(3 * time.Hour)
	if g, ok := u.GrantFor("shop", later.Now); ok {
		t.Errorf("after the exception: %+v", g)
	}
	u = must(grantAccount(later, "direct", u, "shop", bus.GrantChange{}))
	if g, _ := u.GrantFor("shop", later.Now); g.Mode != bus.AccountSubscribeOnly || g.ExpiresAt != nil {
		t.Errorf("granted again: %+v", g)
	}
}
