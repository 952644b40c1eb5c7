package admin

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

func TestOwnersGetOnlyHintsThatTheyCanFollow(t *testing.T) {
	const kept = "kept"
	for _, c := range []struct {
		account    bus.AppAccount
		hint, want string
	}{
		{"shop", "unibusctl user list", ""},
		{"shop", "unibusctl user revoke UABC", ""},
		{"shop", "unibusctl token revoke 1; otherwise: unibusctl user set bob --machine", ""},
		{"shop", "unibusctl user show bob", "unibusctl user show bob --account shop"},
		{"shop", "unibusctl token list --user shop-web", "unibusctl token list --user shop-web --account shop"},
		{"", "unibusctl user show bob", ""},
		{"shop", "to allow that: unibusctl account grant shop bob --full", kept},
		{"shop", "an admin runs: unibusctl user set KEY --no-home", kept},
		{"shop", "choose a different username", kept},
	} {
		if c.want == kept {
			c.want = c.hint
		}
		if got := hintForOwner(c.hint, c.account); got != c.want {
			t.Errorf("%q becomes %q, want %q", c.hint, got, c.want)
		}
	}
}

func TestMembersLearnOnlyOfTheirOwnAccounts(t *testing.T) {
	records := accesstest.New(t)
	for i, role := range []bus.Role{bus.Member, bus.Auditor, bus.Admin} {
		u := accesstest.User(accesstest.Key(t), bus.Handle("the-"+role))
		u.Role = role
		u = u.WithAccountGrants([]record.AccountGrant{{Account: "shop", AccountRights: bus.OwnerRights()}})
		records.Put(uint64(i+1), u.Key.Hex(), accesstest.Encode(t, u))

		l := &Live{caller: Caller{Key: u.Key}}
		knowsOwn, knowsOther := l.mayKnowOfAccount(records.State(), "shop"), l.mayKnowOfAccount(records.State(), "bank")
		if !knowsOwn || knowsOther != (role != bus.Member) {
			t.Errorf("the %s may know of their own account: %t, and of another: %t", role, knowsOwn, knowsOther)
		}
	}

	if operator := new(Live); !operator.mayKnowOfAccount(records.State(), "bank") {
		t.Error("an operator may not know of an account")
	}
}
