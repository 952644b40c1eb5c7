package access

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

func TestReadCredential(t *testing.T) {
	key := record.RandomPublicKey().NKey()
	token, _ := record.GenerateLoginToken()
	other, _ := record.GenerateLoginToken()
	for _, c := range []struct {
		sent   ConnectFields
		want   Credential
		reason string
	}{
		{sent: ConnectFields{NKey: key, Signature: "s", User: "shop", Password: "SYS", Token: "x"}, want: Credential{NKey: key}},
		{sent: ConnectFields{NKey: key, Signature: "s", Token: "APP_shop"}, want: Credential{NKey: key, Account: "shop"}},
		{sent: ConnectFields{Signature: "s", User: key, Password: "APP_shop"}, want: Credential{NKey: key, Account: "shop"}},
		{sent: ConnectFields{User: "web", Password: token}, want: Credential{Token: token}},
		{sent: ConnectFields{Token: token, Password: token}, want: Credential{Token: token}},
		{sent: ConnectFields{Token: token, Password: other}, reason: "ambiguous"},
		{sent: ConnectFields{NKey: key, Signature: "s", Token: token}, reason: "ambiguous"},
		{sent: ConnectFields{NKey: key, Signature: "s", Token: "APP_a", User: "APP_b"}, reason: "ambiguous"},
		{sent: ConnectFields{NKey: key, Signature: "s", Token: "APP_Shop"}, reason: "no_grant"},
		{sent: ConnectFields{User: key, Password: "APP_shop"}, reason: "anonymous"},
		{sent: ConnectFields{Token: token + "\n"}, want: Credential{Token: token}},
		{sent: ConnectFields{User: "web", Password: token + "\r\n"}, want: Credential{Token: token}},
		{sent: ConnectFields{Token: " " + token + "\n", Password: token}, want: Credential{Token: token}},
		{sent: ConnectFields{NKey: key, Signature: "s", Token: "APP_shop\n"}, want: Credential{NKey: key, Account: "shop"}},
		{sent: ConnectFields{Token: token + "\n" + other + "\n"}, reason: "anonymous"},
		{sent: ConnectFields{Token: token[:30] + "\n" + token[30:]}, reason: "anonymous"},
		{sent: ConnectFields{Token: token + "\n", Password: other + "\n"}, reason: "ambiguous"},
		{sent: ConnectFields{Token: "\n"}, reason: "anonymous"},
		{sent: ConnectFields{Signature: "s"}, reason: "key"},
	} {
		if got, reason := ReadCredential(c.sent); got != c.want || reason != c.reason {
			t.Errorf("%+v: %+v, %q", c.sent, got, reason)
		}
	}
}

// Whatever a client sends, it claims either a key or a token, and no account but an application account.
func FuzzReadCredential(f *testing.F) {
	f.Add("", "s", strings.Repeat("U", 56), "APP_shop", "")
	f.Add("", "", "", "", "ubt_0123456789abcdef_"+strings.Repeat("a", 32))
	f.Fuzz(func(t *testing.T, nkey, sig, user, password, token string) {
		c, reason := ReadCredential(ConnectFields{nkey, sig, user, password, token})
		_, nameErr := bus.ParseAppAccount(string(c.Account))
		switch {
		case reason != "" && c != Credential{}, reason == "" && (c.NKey == "") == (c.Token == ""), c.Account != "" && nameErr != nil:
			t.Errorf("%+v, %q", c, reason)
		}
	})
}

// accessWithLogins has a plain and an encrypted room, a grant for shop, and a token for each of the two.
func accessWithLogins(now time.Time) *Access {
	u := record.User{Key: record.RandomPublicKey(), Status: bus.Active}
	grant := record.AccountGrant{ExpiresAt: new(now.Add(2 * time.Hour))}
	grant.Account, grant.Mode = "shop", bus.AccountFull
	u = u.WithAccountGrants([]record.AccountGrant{grant}).WithLoginTokens([]record.LoginToken{
		{ID: "1", CreatedBy: u.Key.NKey()},
		{ID: "2", CreatedBy: u.Key.NKey(), Account: "shop", ExpiresAt: new(now.Add(time.Hour))},
	})
	return &Access{
		User: u, Newest: 7, Gateway: true, ShiftEnd: now.Add(time.Minute),
		Rooms: []Grant{{Room: "ops", Role: bus.Writer}, {Room: "vault", Role: bus.Writer, Encrypted: true}},
	}
}

// Each login gets only its part, its credential ends with that part, and its tags say the same.
func TestForLogin(t *testing.T) {
	now := time.Now()
	a := accessWithLogins(now)
	for login, want := range map[Login]struct {
		rooms int
		lasts time.Duration
	}{
		{}:                            {2, time.Minute},
		{Token: "1"}:                  {1, time.Minute},
		{Account: "shop"}:             {0, 2 * time.Hour},
		{Account: "shop", Token: "2"}: {0, time.Hour},
	} {
		part, reason := a.ForLogin(login, now)
		if part == nil {
			t.Fatalf("%+v: %s", login, reason)
		}
		tags, _ := json.Marshal(part.Tags())
		s := ReadSession(tags, now, false)
		if s.Login != login || len(s.Rooms) != want.rooms || s.Gateway != (want.rooms > 0) ||
			s.Ends != now.Add(want.lasts+expiryGracePeriod).Unix() || (State{Now: now}).Exceeds(s, a) {
			t.Errorf("%+v has the session %+v", login, s)
		}
	}
	for _, login := range []Login{{Account: "billing"}, {Token: "2"}, {Account: "shop", Token: "1"}, {Token: "3"}} {
		if part, _ := a.ForLogin(login, now); part != nil {
			t.Errorf("%+v is admitted", login)
		}
	}
}

// If two simultaneous changes have given a user rooms and a default account, their bare key leads to neither.
func TestRoomsAndDefaultAccountFailClosed(t *testing.T) {
	now := time.Now()
	a := accessWithLogins(now)
	a.User.DefaultAccount = "shop"
	if part, reason := a.ForKey("", now); part != nil || reason != "rooms_and_default_account" {
		t.Errorf("%+v, %q", part, reason)
	}
	if part, _ := a.ForKey("shop", now); part == nil {
		t.Error("a client that names the account is refused")
	}
}

// The digest in a session's tags is that of level 9. With another digest, old and new auth services would close each
// other's connections.
func TestRightsDigestStaysTheSame(t *testing.T) {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{"orders.*", "_INBOX.>"}}}
	if got := (&Access{rightsForDigest: &rights}).rightsDigest(); got != "44aea0116a9f7f7e1f7dab7a2c6eb16b" {
		t.Errorf("the digest is %s", got)
	}
}

// Disabling a key ends its sessions and the tokens that it created, but not the tokens that an admin created.
func TestDisabledKeyEndsOnlyItsOwnLogins(t *testing.T) {
	now := time.Now()
	a := accessWithLogins(now)
	a.User.Machine = true
	a.User = a.User.WithLoginTokens(append(a.User.LoginTokens(), record.LoginToken{ID: "3", CreatedBy: "direct", Account: "shop"}))
	disabled := *a
	disabled.User.KeyDisabled = true
	for login, want := range map[Login]string{
		{}:                            "key_disabled",
		{Account: "shop"}:             "key_disabled",
		{Account: "shop", Token: "2"}: "token_ended",
		{Account: "shop", Token: "3"}: "",
	} {
		if _, reason := disabled.ForLogin(login, now); reason != want {
			t.Errorf("%+v: got the reason %q, want %q", login, reason, want)
		}
		part, _ := a.ForLogin(login, now)
		tags, _ := json.Marshal(part.Tags())
		if isClosed := (State{Now: now}).Exceeds(ReadSession(tags, now, false), &disabled); isClosed != (want != "") {
			t.Errorf("%+v: the open session is closed: %t", login, isClosed)
		}
	}
}
