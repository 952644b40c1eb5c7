package bus

import (
	"strings"
	"testing"
)

func TestExplanationsFitTheEvent(t *testing.T) {
	for _, c := range []struct {
		event         ConnectionEvent
		summary, next string
	}{
		{
			ConnectionEvent{Kind: Refusal, Reason: "token_ended", Handle: "billing", Account: "shop", Token: "1"},
			"the login token has ended", "unibusctl token create --user billing --account shop",
		},
		{
			ConnectionEvent{Kind: Disconnect, Reason: "token_ended", Handle: "billing", Token: "1"},
			"the login token has ended", "unibusctl token create --user billing --rooms",
		},
		{ConnectionEvent{Kind: Refusal, Reason: "token"}, "no user has this login token", "unibusctl token list"},
		{
			ConnectionEvent{Kind: Refusal, Reason: "token", Handle: "billing", Account: "shop", Token: "1"},
			"the login token has a wrong secret", "unibusctl token create --user billing --account shop",
		},
		{
			ConnectionEvent{Kind: Refusal, Reason: "no_grant", Handle: "billing", Account: "a;b"},
			"the user has no grant for the account", "unibusctl account grant 'a;b' billing --read-only",
		},
		{
			ConnectionEvent{Kind: Refusal, Reason: "ambiguous", Handle: "billing"},
			"the client sent two credentials, or named two accounts, or its token is for another account", "unibusctl help account-logins",
		},
		{ConnectionEvent{Kind: Refusal, Reason: "from_a_later_release"}, "from a later release", ""},
	} {
		if got := c.event.Explain(); got.Summary != c.summary || got.Next != c.next {
			t.Errorf("%+v: %+v, want %q and %q", c.event, got, c.summary, c.next)
		}
	}
}

func TestEveryRefusalSaysWhatToDo(t *testing.T) {
	for _, reasons := range []map[string]Explanation{accessExplanations(), refusalExplanations()} {
		for reason := range reasons {
			if x := (ConnectionEvent{Kind: Refusal, Reason: reason}).Explain(); x.Advice == "" || strings.Contains(x.Next, "{") {
				t.Errorf("%s: %+v", reason, x)
			}
		}
	}
}

func TestAuditEntryIsAboutAccount(t *testing.T) {
	for _, c := range []struct {
		entry AuditEntry
		want  bool
	}{
		{AuditEntry{Account: "shop"}, true},
		{AuditEntry{Detail: "active, account shop, token 5f2c9a1b7d3e8c40"}, true},
		{AuditEntry{Detail: "for account shop"}, true},
		{AuditEntry{Action: "account.expire", Detail: "account billing shop"}, true},
		{AuditEntry{Detail: "account shop-2, full"}, false},
		{AuditEntry{Detail: "account billing, allow publish shop"}, false},
		{AuditEntry{Account: "billing", Detail: `account billing, stream X, client "account shop"`}, false},
	} {
		if got := c.entry.IsAboutAccount("shop"); got != c.want {
			t.Errorf("%+v is about shop: %t", c.entry, got)
		}
	}
}
