package consequence

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// A return to the groups ends a token only if no group gives its account.
func TestFollowGroupsEndsTokens(t *testing.T) {
	key := record.RandomPublicKey()
	shop := bus.AccountAccess{Account: "shop", Mode: bus.AccountFull}
	for hasGroup, want := range map[bool]int{true: 0, false: 1} {
		before := bus.UserAccess{
			User:   bus.UserInfo{SignPub: key, Status: bus.Active, Account: &bus.Account{}},
			Grants: []bus.GrantInfo{{AccountAccess: shop, OverrulesGroup: hasGroup}},
			Tokens: []bus.LoginTokenInfo{{ID: "1", Account: "shop", CreatedBy: key.NKey()}},
		}
		if ended := Predict(before, FollowGroups("shop"), time.Time{}).Ended.Tokens; len(ended) != want {
			t.Errorf("with a group: %t: ends %v", hasGroup, ended)
		}
	}
}
