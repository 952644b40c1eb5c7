package connevents

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

func TestGrantAdviceFollowsTheCurrentGrant(t *testing.T) {
	f := newFixture(t)
	u := accesstest.User(accesstest.Key(t), "shop-carol")
	f.refuse(connreport.Login{User: u.Key.NKey(), Account: "shop", Reason: "no_grant"})
	explainWith := func(revision uint64, grant record.AccountGrant) bus.Explanation {
		f.records.Put(revision, u.Key.Hex(), accesstest.Encode(t, u.WithAccountGrants([]record.AccountGrant{grant})))
		return f.Find(f.state(), Scope{Accounts: []bus.AppAccount{"shop"}}, Query{}, 1).Events[0].Explanation
	}

	revoked := record.AccountGrant{Account: "shop", Mode: bus.AccountFull, EndedAt: new(f.records.T), RevokedBy: accesstest.Key(t).NKey()}
	if x := explainWith(1, revoked); !strings.Contains(x.Advice, "If this wasn't intended") {
		t.Errorf("after the revocation: %+v", x)
	}
	if x := explainWith(2, record.AccountGrant{Account: "shop", Mode: bus.AccountFull}); x.Next != "" || !strings.Contains(x.Summary, "has one now") {
		t.Errorf("after a new grant: %+v", x)
	}
}
