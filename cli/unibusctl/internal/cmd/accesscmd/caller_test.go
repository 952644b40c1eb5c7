package accesscmd

import (
	"slices"
	"testing"

	"unibus.internal/bus"
)

// An owner's list has each of their own logins once, and those of their accounts.
func TestListLoginsAsksAboutEachAccount(t *testing.T) {
	ann := caller{Handle: "ann", Role: bus.Member, OwnedAccounts: []bus.AppAccount{"shop"}, ViewedAccounts: []bus.AppAccount{"shop", "stats"}}
	all := []bus.LoginTokenInfo{
		{ID: "own-shop", Handle: "ann", Account: "shop"},
		{ID: "own-rooms", Handle: "ann"},
		{ID: "mailer", Handle: "shop-mailer", Account: "shop"},
		{ID: "report", Handle: "report", Account: "stats"},
	}
	list := func(account bus.AppAccount, user string) ([]bus.LoginTokenInfo, error) {
		return slices.DeleteFunc(slices.Clone(all), func(t bus.LoginTokenInfo) bool {
			isVisible := t.Account == account || (account == "" && t.Handle == "ann")
			return !isVisible || (user != "" && string(t.Handle) != user)
		}), nil
	}

	for _, c := range []struct {
		account bus.AppAccount
		user    string
		want    []string
	}{
		{"", "", []string{"own-rooms", "own-shop", "mailer"}},
		{"", "ann", []string{"own-shop", "own-rooms"}},
		{"", "report", []string{"report"}},
		{"stats", "", []string{"report"}},
	} {
		tokens, err := listLogins(ann, c.account, c.user, list, func(t bus.LoginTokenInfo) bus.AppAccount { return t.Account })
		var ids []string
		for _, token := range tokens {
			ids = append(ids, token.ID)
		}
		if err != nil || !slices.Equal(ids, c.want) {
			t.Errorf("account %q, user %q: got %v (%v), want %v", c.account, c.user, ids, err, c.want)
		}
	}
}
