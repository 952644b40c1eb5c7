package change

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// A token without a groups claim removes no membership before the user record is written. Otherwise each of many
// concurrent such tokens would appear to be the first.
func TestTokenWithoutClaimWritesTheUserFirst(t *testing.T) {
	s, r, _ := newTestStore(t)
	token := setUpSSO(t, s, r)
	bob := newKey(t)
	r.put(bob.Hex(), goodUser(bob, "bob"))
	if _, err := SignIn(t.Context(), s, token("oncall"), bob, "", false); err != nil {
		t.Fatal(err)
	}
	var keys []string
	r.beforeWrite = func(_ int, key string) error { keys = append(keys, key); return nil }
	omitted := token()
	omitted.Groups = nil
	_, err := SignIn(t.Context(), s, omitted, bob, "", false)
	if bus.CodeOf(err) != bus.Forbidden || membershipSummary(s, bob) != "removed sso" ||
		!slices.Equal(keys, []string{bob.Hex(), access.MemberKey("ops", bob)}) {
		t.Errorf("bob is %s, %v, by writes of %v", membershipSummary(s, bob), err, keys)
	}
}

func TestSetSSOWithAnotherIssuer(t *testing.T) {
	s, r, _ := newTestStore(t)
	token := setUpSSO(t, s, r)
	was, _ := access.SSO(s.State())
	mal := goodUser(newKey(t), "mal")
	mal.Status, mal.Account = bus.Revoked, &bus.Account{
		Issuer: was.Issuer, Client: was.Client, Subject: token().Subject,
		SignedInAt: r.T, SeenAt: r.T,
	}
	r.put(mal.Key.Hex(), mal)

	to := was.SSOSettings
	to.Issuer = "https://login.example.org"
	if _, err := SetSSO(t.Context(), s, to); bus.CodeOf(err) != bus.Invalid || r.writes != 0 {
		t.Errorf("without an entry: %v after %d writes", err, r.writes)
	}
	to.Previous = []bus.SSOProvider{{Issuer: was.Issuer, Client: was.Client, Same: true}}
	if _, err := SetSSO(t.Context(), s, to); err != nil {
		t.Fatal(err)
	}
	to.Previous, to.Lasts = nil, 60 // as a program that does not know the list
	_, err := SetSSO(t.Context(), s, to)
	if is, _ := access.SSO(s.State()); err != nil || is.Lasts != 60 || len(is.Previous) != 1 {
		t.Errorf("%+v, %v", is, err)
	}
}

// A client that omits the userinfo setting must not erase it.
func TestSetSSOKeepsOmittedUserinfo(t *testing.T) {
	s, r, _ := newTestStore(t)
	setUpSSO(t, s, r)
	was, _ := access.SSO(s.State())
	set := func(claim string, userinfo *bool) (bus.SSO, error) {
		to := was.SSOSettings
		to.Claim, to.Userinfo = claim, userinfo
		_, err := SetSSO(t.Context(), s, to)
		is, _ := access.SSO(s.State())
		return is, err
	}
	if is, err := set("https://corp.example/groups", new(false)); err != nil || is.Userinfo != nil {
		t.Errorf("a URL as the claim: %+v, %v", is, err)
	}
	for _, x := range []struct {
		userinfo *bool
		want     bool
	}{{new(true), true}, {nil, true}, {new(false), false}} {
		if is, err := set("realm_access.roles", x.userinfo); err != nil || is.UsesUserinfo() != x.want {
			t.Errorf("%+v, %v, want userinfo %t", is, err, x.want)
		}
	}
}

func TestGroupRejectsAnotherUsersInbox(t *testing.T) {
	s, r, _ := newTestStore(t)
	setUpSSO(t, s, r)
	was, _ := access.SSO(s.State())
	to := was.SSOSettings
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Inbox: "_INBOX.billing"}
	to.Groups = []bus.SSOGroup{{Group: "dev", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: rights}}}}
	_, err := SetSSO(t.Context(), s, to)
	if bus.CodeOf(err) != bus.Invalid || !strings.Contains(err.Error(), "the private inbox of a group") {
		t.Errorf("another user's inbox: %v", err)
	}
}
