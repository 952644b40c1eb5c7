package accesscmd

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
)

func grantOfPatterns(handle bus.Handle, subscribe ...string) bus.GrantInfo {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: subscribe}}
	return bus.GrantInfo{Account: "shop", AccountRights: rights, Handle: handle, Status: bus.Active}
}

// can-i says no for a login that the auth service refuses, whatever the grant allows.
func TestCanIFollowsTheLogin(t *testing.T) {
	for _, c := range []struct {
		reason string
		named  bus.AppAccount
		want   bool
	}{
		{"active", "", true},
		{"suspended", "shop", false},
		{"too_many_rooms", "shop", false},
		{"no_grant", "shop", true}, // this refusal is about the default account, not about shop
		{"rooms_and_default_account", "shop", true},
		{"rooms_and_default_account", "", false},
	} {
		info := bus.AccessInfo{Admitted: c.reason == "active", Reason: c.reason, Grants: []bus.GrantInfo{grantOfPatterns("web", "a")}}
		info.User.DefaultAccount = "shop"
		if got := decideInAccount(info, aclCanIOptions{verb: "subscribe", subject: "a", account: c.named}, bus.AppAccountInfo{}); got.Allowed != c.want {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestAccountShowPrintsPatterns(t *testing.T) {
	a, screen := cmdtest.NewTerminalApp()
	grants := []bus.GrantInfo{grantOfPatterns("web-2", "orders.*"), grantOfPatterns("web-1", "orders.*"), grantOfPatterns("zoe", "a", "b")}
	const want = `Patterns of web-1, web-2: allow subscribe orders.*
  Publish:    everything
  Subscribe:  orders.*
  Streams:    can read, create, change, purge and delete all streams
Patterns of zoe: allow subscribe a b
  Publish:    everything
  Subscribe:  a, b
  Streams:    can read, create, change, purge and delete all streams
`
	if err := showAccountUsers(a, grants); err != nil || !strings.HasSuffix(screen.String(), want) {
		t.Errorf("%v:\n%s", err, screen)
	}
}

func TestAccountShowNamesReadOnlyAccess(t *testing.T) {
	a, screen := cmdtest.NewTerminalApp()
	grant := grantOfPatterns("ann")
	grant.AccountRights = bus.ReadOnlyRights().For("ann")

	err := showAccountUsers(a, []bus.GrantInfo{grant})
	if words := strings.Join(strings.Fields(screen.String()), " "); err != nil || !strings.Contains(words, "ann read-only") {
		t.Errorf("%v:\n%s", err, screen)
	}
}

// A rule covers a subject with wildcards only if it allows everything that the subject
// matches, as in nats-server.
func TestRuleCoversSubject(t *testing.T) {
	for _, tt := range []struct {
		rule, subject string
		want          bool
	}{
		{"room.ops.UA.>", "room.ops.UA.x", true},
		{"room.ops.UA.>", "room.ops.UA.x.y", true},
		{"room.ops.UA.>", "room.ops.UA", false},
		{"room.ops.UA.>", "room.ops.UB.x", false},
		{"room.ops.UA.>", "room.opsx.UA.x", false},
		{"room.ops.>", "room.ops.>", true},
		{"room.ops.>", "room.ops.*.x", true},
		{"room.ops.>", "room.*.>", false},
		{"room.ops.>", "room.>", false},
		{"room.ops.>", ">", false},
		{"room.ops.>", "*.ops.x", false},
		{"a.*.c", "a.b.c", true},
		{"a.*.c", "a.*.c", true},
		{"a.*.c", "a.>", false},
		{"a.*", "a.>", false},
		{"a.*", ">", false},
		{"a.*.c", "a.b.c.d", false},
		{"a.*.c", "a.b", false},
		{"a.b", "a.*", false},
	} {
		if got := wildcard.Covers(tt.rule, tt.subject); got != tt.want {
			t.Errorf("%s covers %s: %t", tt.rule, tt.subject, got)
		}
	}
	for s, want := range map[string][2]bool{ // whether the subject is valid to publish, and to subscribe
		"a": {true, true}, "a.b": {true, true}, "a.*": {false, true}, "a.>": {false, true}, ">": {false, true}, "a*": {true, true},
		"": {}, ".": {}, "a.": {}, ".a": {}, "a..b": {}, "a b": {}, "a.>.b": {}, "a.b\n": {},
	} {
		if isValidSubject(s) != want[0] || isValidPattern(s) != want[1] {
			t.Errorf("%q is valid to publish %t, to subscribe %t", s, isValidSubject(s), isValidPattern(s))
		}
	}
}

// In a pipe, the patterns of a temporary grant come before "then", so that they can't be taken for those of the later grant.
func TestPipedAccountUsersListCurrentPatternsFirst(t *testing.T) {
	grant := grantOfPatterns("web", "orders.*")
	grant.Afterwards = &bus.NextGrant{AccountRights: grantOfPatterns("web", "news").AccountRights}
	a, out, _ := cmdtest.NewApp()
	const want = "allow subscribe orders.*, then allow subscribe news\n"
	if err := showAccountUsers(a, []bus.GrantInfo{grant}); err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("got %q, %v", out, err)
	}
}
