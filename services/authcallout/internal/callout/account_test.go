package callout

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// The credential for an application account names that account, and has the rights of the grant, with the denies that keep it to them.
func TestAdmitToApp(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	inAccount := func(account bus.AppAccount, rights bus.AccountRights) *access.Access {
		a := s.access(t, access.Grant{Room: "ops", Role: bus.Writer})
		a.User = a.User.WithAccountGrants([]record.AccountGrant{{Account: account, AccountRights: rights}})
		part, _ := a.ForKey(account, testTime)
		return part
	}
	m, expires := newTestMinter(t, s.keys), testTime.Add(time.Second)
	limited := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"a.>"}, Deny: []string{"a.<b"}}}
	limited.Subscribe.Allow = []string{"a.*", "_INBOX.>"}
	reply, err := m.admitToApp(c, req, inAccount("shop", limited), expires)
	must(t, err)
	if _, user := s.decodeResponse(t, reply); user.Audience != "APP_shop" || user.Name != s.client.pub ||
		!slices.Equal(user.Sub.Allow, limited.Subscribe.Allow) || !slices.Equal(user.Sub.Deny, []string{"a.*.>", "_INBOX.unibus-backup.>"}) ||
		!slices.Equal(user.Pub.Allow, limited.Publish.Allow) || !slices.Equal(user.Pub.Deny, limited.Publish.Deny) || user.Resp != nil {
		t.Errorf("%+v", user)
	}
	reply, err = m.admitSuspendedFromApp(c, req, inAccount("shop", limited), expires)
	must(t, err)
	if _, user := s.decodeResponse(t, reply); user.Audience != "WAIT" || !user.Pub.Deny.Contains(">") || !user.Sub.Deny.Contains("notice.>") {
		t.Errorf("a suspended user gets %+v", user)
	}
	if _, err := m.admitToApp(c, req, inAccount(`x","aud":"SYS`, limited), expires); err == nil {
		t.Error("an invalid name goes into a credential")
	}
}

// The limit of a user's connections does not count connections in application accounts, but does count those of a
// suspended user that wait for an account.
func TestUserLimitSparesAccounts(t *testing.T) {
	inShop := access.Session{Login: access.Login{Account: "shop"}}
	waiting := inShop
	waiting.Waits = true
	for want, s := range map[int]access.Session{0: inShop, 3: waiting} {
		u := &userConns{}
		for range 5 {
			u.conns = append(u.conns, &connection{Session: s, id: connID{server: &server{}}})
		}
		if got := len(u.excessConns(2, func(*server) bool { return true })); got != want {
			t.Errorf("%+v: %d of 5 connections exceed a limit of 2", s, got)
		}
	}
}
