package connevents

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// After a token has ended, the advice mentions a newer token only if that one can replace it, and keeps the old token's lifetime.
func TestTokenAdviceFitsTheUsersTokens(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Unix(1_800_000_000, 0)
	created := now.Add(-10 * day)
	for name, c := range map[string]struct {
		lifetime      time.Duration // of the ended token; 0 is permanent
		other         record.LoginToken
		wantFlag      string
		mentionsOther bool
	}{
		"permanent":           {wantFlag: " --expires never"},
		"a year":              {lifetime: 365 * day, wantFlag: " --expires 365d"},
		"an hour":             {lifetime: time.Hour, wantFlag: " --expires 1h"},
		"the default":         {lifetime: 90*day - time.Second},
		"a newer token":       {lifetime: 90 * day, other: record.LoginToken{CreatedAt: now}, mentionsOther: true},
		"a revoked newer one": {lifetime: 90 * day, other: record.LoginToken{CreatedAt: now, Ended: bus.TokenRevoked}},
		"another name":        {lifetime: 90 * day, other: record.LoginToken{CreatedAt: now, Name: "staging"}},
		"one for a leaf node": {lifetime: 90 * day, other: record.LoginToken{CreatedAt: now, Leaf: true}},
		"one for another use": {lifetime: 90 * day, other: record.LoginToken{CreatedAt: now, Account: "shop"}},
	} {
		old := record.LoginToken{ID: "00000000000000a1", CreatedAt: created, Ended: bus.TokenRevoked}
		if c.lifetime > 0 {
			old.ExpiresAt = new(created.Add(c.lifetime))
		}
		c.other.ID = "00000000000000b2" // unless the case gives it a date, it is older
		u := accesstest.User(accesstest.Key(t), "billing")
		u.Machine = true
		e := bus.ConnectionEvent{Kind: bus.Refusal, Reason: "token_ended", Handle: u.Handle, Token: old.ID}
		e.Explanation = connreport.Explain(e)
		x := adviseOnToken(e, u.WithLoginTokens([]record.LoginToken{old, c.other}), now)
		if x.Next != "unibusctl token create --user billing --rooms"+c.wantFlag || strings.Contains(x.Advice, c.other.ID) != c.mentionsOther {
			t.Errorf("%s: %+v", name, x)
		}
	}
}

// A rotation shortens the old token's life, which the advice must not pass on to a new token.
func TestTokenAdviceAfterARotation(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	old := record.LoginToken{ID: "00000000000000a1", CreatedAt: now.Add(-time.Hour), ExpiresAt: &now}
	successor := record.LoginTokenFor(bus.NewSuccessorToken(old.ID))
	successor.CreatedAt = now

	u := accesstest.User(accesstest.Key(t), "billing").WithLoginTokens([]record.LoginToken{old, successor})
	e := bus.ConnectionEvent{Kind: bus.Refusal, Reason: "token_ended", Handle: u.Handle, Token: old.ID}
	e.Explanation = connreport.Explain(e)
	if x := adviseOnToken(e, u, now); !strings.HasSuffix(x.Next, " --expires never") {
		t.Errorf("%+v", x)
	}
}

// A token that takes the place of a disabled key is permanent, like the key.
func TestTokenAdviceAfterADisabledKey(t *testing.T) {
	e := bus.ConnectionEvent{Kind: bus.Refusal, Reason: "key_disabled", Handle: "billing", Account: "shop"}
	e.Explanation = connreport.Explain(e)
	if x := adviseOnToken(e, record.User{}, time.Time{}); x.Next != "unibusctl token create --user billing --account shop --expires never" {
		t.Errorf("%+v", x)
	}
}

// A viewer of the account is told to replace a permanent token with another, whichever way it has failed.
func TestViewerIsAdvisedToKeepATokenPermanent(t *testing.T) {
	for _, reason := range []string{"token_ended", "token", "malformed_token"} {
		f := newFixture(t)
		token := record.LoginTokenFor(bus.NewSuccessorToken("00000000000000a1"))
		token.Account, token.CreatedAt, token.CreatedBy, token.Ended = "shop", f.records.T, accesstest.Key(t).NKey(), bus.TokenRevoked
		u := accesstest.User(accesstest.Key(t), "shop-mailer").
			WithAccountGrants([]record.AccountGrant{{Account: "shop", Mode: bus.AccountFull}}).WithLoginTokens([]record.LoginToken{token})
		u.Machine = true
		f.records.Put(1, u.Key.Hex(), accesstest.Encode(t, u))

		f.refuse(connreport.Login{User: u.Key.NKey(), Account: "shop", Token: token.ID, Reason: reason})
		events := f.Find(f.state(), Scope{Accounts: []bus.AppAccount{"shop"}}, Query{}, 1).Events
		if len(events) != 1 || events[0].Next != "unibusctl token create --user shop-mailer --account shop --expires never" {
			t.Errorf("%s: %+v", reason, events)
		}
	}
}
