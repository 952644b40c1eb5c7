package admin

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// Whatever a user's record says about an account reserves its name, including access that doesn't work now.
func TestEveryRecordOfAUserIsALeftover(t *testing.T) {
	now := time.Now()
	past := new(now.Add(-time.Hour))
	grants := func(g record.AccountGrant) *[]record.AccountGrant {
		g.Account = "shop"
		g.Mode = bus.AccountFull
		return &[]record.AccountGrant{g}
	}

	for name, u := range map[string]record.User{
		"a grant":                    {Status: bus.Active, Grants: grants(record.AccountGrant{})},
		"a suspended user":           {Status: bus.Suspended, Grants: grants(record.AccountGrant{})},
		"a revoked user":             {Status: bus.Revoked, Grants: grants(record.AccountGrant{})},
		"an expired machine user":    {Status: bus.Active, Machine: true, ExpiresAt: past, Grants: grants(record.AccountGrant{})},
		"an expired grant":           {Status: bus.Active, Grants: grants(record.AccountGrant{ExpiresAt: past})},
		"a group's expired grant":    {Status: bus.Active, Grants: grants(record.AccountGrant{ExpiresAt: past, GrantedBy: bus.SSOActor})},
		"a leaf token without grant": {Status: bus.Active, Tokens: &[]record.LoginToken{{Account: "shop", Leaf: true}}},
		"a workload without grant":   {Status: bus.Active, Workloads: &[]bus.WorkloadLogin{{Account: "shop"}}},
	} {
		found := leftoverSet{}
		found.addUser(access.State{Now: now}, u)
		if left := found["shop"]; left == nil || len(left.Grants)+len(left.EndedGrants) != 1 {
			t.Errorf("%s leaves the name free, or is listed twice: %+v", name, left)
		}
	}
}
