package bus

import (
	"testing"
	"time"
)

// A temporary exception takes nothing away, and the grant that follows it counts in the consequences.
func TestConsequencesOfAnException(t *testing.T) {
	now := time.Now()
	subscribeOnly, full := AccountRights{Mode: AccountSubscribeOnly}, AccountRights{Mode: AccountFull}
	with := func(rights AccountRights, afterwards *NextGrant) UserAccess {
		g := GrantInfo{Account: "shop", AccountRights: rights, Afterwards: afterwards}
		if afterwards != nil {
			g.ExpiresAt = new(now.Add(time.Hour))
		}
		return UserAccess{User: UserInfo{Status: Active}, Grants: []GrantInfo{g}}
	}
	lasting, exception := with(subscribeOnly, nil), with(full, &NextGrant{AccountRights: subscribeOnly})
	if c := ConsequencesOf(lasting, exception, now); !c.Widens || c.Narrows {
		t.Errorf("an exception: %+v", c)
	}
	if c := ConsequencesOf(lasting, exception, now.Add(2*time.Hour)); len(c.Grants) > 0 || c.LosesAccess {
		t.Errorf("after it: %+v", c)
	}
	if c := ConsequencesOf(exception, with(full, &NextGrant{AccountRights: full}), now); !c.Widens || c.Narrows {
		t.Errorf("more after it: %+v", c)
	}
}
