package change

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// A service of an older level would drop the new fields of a user.
func TestLoginsNeedLevel9(t *testing.T) {
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.Level8)
	u := bus.User{Key: bus.RandomPublicKey(), Status: bus.Active}
	_, grantErr := grantAccount(state, "direct", u, "shop", bus.GrantChange{})
	_, tokenErr := addLoginToken(state, u.Key.NKey(), u, bus.LoginToken{}, bus.NewLoginToken{})
	groups := bus.SSOSettings{Groups: []bus.SSOGroup{{Accounts: []bus.AccountAccess{{Account: "shop"}}}}}
	for what, err := range map[string]error{"grant": grantErr, "token": tokenErr, "group": checkSSOLevel(state, groups, bus.SSOSettings{})} {
		if err == nil || !strings.Contains(err.Error(), "level 9") {
			t.Errorf("a %s at level 8: %v", what, err)
		}
	}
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
		old := bus.AccountGrant{AccountAccess: bus.AccountAccess{Account: "shop", AccountRights: allow(c.had)}}
		if c.isRevoked {
			old.EndedAt, old.RevokedBy = &now, "direct"
		}
		former := bus.User{}.WithAccountGrants([]bus.AccountGrant{old})
		rebuilt := bus.User{}.WithAccountGrants(hostGrants([]bus.AccountAccess{{Account: "shop", AccountRights: allow("a.>")}}, former, now))
		if got, _ := rebuilt.GrantFor("shop", now); strings.Join(got.Publish.Allow, "") != c.want {
			t.Errorf("%+v: the new key has %+v", c, got)
		}
	}
}

// A user at the limit gets a new token in place of one that has ended, and never in place of one that works.
func TestLoginTokenLimit(t *testing.T) {
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.Level9)
	u := bus.User{Key: bus.RandomPublicKey(), Status: bus.Active}
	add := func(n bus.NewLoginToken) (err error) {
		_, token := bus.GenerateLoginToken()
		u, err = addLoginToken(state, u.Key.NKey(), u, token, n)
		return err
	}
	for n := range bus.MaxLoginTokens {
		if err := add(bus.NewLoginToken{TTL: time.Duration(30-n) * time.Hour}); err != nil {
			t.Fatal(err)
		}
	}
	if err := add(bus.NewLoginToken{}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("one token too many: %v", err)
	}
	state.Now = state.Now.Add(11*time.Hour + time.Minute)
	if err := add(bus.NewLoginToken{}); err != nil || countValidTokens(u, state.Now) != bus.MaxLoginTokens {
		t.Errorf("%d valid tokens after one has expired: %v", countValidTokens(u, state.Now), err)
	}
}

// Patterns change the lists that they name, and a deny pattern never widens a grant.
func TestAmendRights(t *testing.T) {
	type patterns = bus.SubjectPatterns
	rights := func(publish, subscribe patterns) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Publish: publish, Subscribe: subscribe}
	}
	orders := patterns{Allow: []string{"orders.>"}, Deny: []string{"orders.secret"}}
	denyHR, allowLogs := patterns{Deny: []string{"hr.>"}}, patterns{Allow: []string{"logs.>"}}
	subscribeOnly := bus.AccountRights{Mode: bus.AccountSubscribeOnly}
	for _, have := range []bus.AccountRights{{Mode: bus.AccountFull}, subscribeOnly, rights(orders, orders)} {
		for _, named := range []bus.AccountRights{rights(denyHR, patterns{}), rights(patterns{}, denyHR)} {
			got := amendRights(have, named)
			if !have.Includes(got) || !named.Includes(got) || !got.Equal(amendRights(got, named)) {
				t.Errorf("%s with %s gives %s", have, named, got)
			}
		}
	}
	want := rights(patterns{Allow: allowLogs.Allow, Deny: orders.Deny}, orders)
	if got := amendRights(rights(orders, orders), rights(allowLogs, patterns{})); !got.Equal(want) {
		t.Errorf("another allow list gives %s", got)
	}
	if got := amendRights(subscribeOnly, rights(allowLogs, patterns{})); len(got.Publish.Deny) > 0 || len(got.Subscribe.Deny) == 0 {
		t.Errorf("an allow list for a subscriber gives %s", got)
	}
}
