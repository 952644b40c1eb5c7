package impact

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A temporary exception takes nothing away, and the grant that follows it counts in the consequences.
func TestConsequencesOfAnException(t *testing.T) {
	now := time.Now()
	subscribeOnly, full := bus.AccountRights{Mode: bus.AccountSubscribeOnly}, bus.AccountRights{Mode: bus.AccountFull}
	with := func(rights bus.AccountRights, afterwards *bus.NextGrant) bus.UserAccess {
		g := bus.GrantInfo{Account: "shop", AccountRights: rights, Afterwards: afterwards}
		if afterwards != nil {
			g.ExpiresAt = new(now.Add(time.Hour))
		}
		return bus.UserAccess{User: bus.UserInfo{Status: bus.Active}, Grants: []bus.GrantInfo{g}}
	}
	lasting, exception := with(subscribeOnly, nil), with(full, &bus.NextGrant{AccountRights: subscribeOnly})
	if c := ConsequencesOf(lasting, exception, now); !c.Widens || c.Narrows {
		t.Errorf("an exception: %+v", c)
	}
	if c := ConsequencesOf(lasting, exception, now.Add(2*time.Hour)); len(c.Grants) > 0 || c.LosesAccess {
		t.Errorf("after it: %+v", c)
	}
	if c := ConsequencesOf(exception, with(full, &bus.NextGrant{AccountRights: full}), now); !c.Widens || c.Narrows {
		t.Errorf("more after it: %+v", c)
	}
}
