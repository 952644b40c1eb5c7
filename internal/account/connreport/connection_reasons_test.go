package connreport

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestExplanationsFitTheEvent(t *testing.T) {
	for _, c := range []struct {
		event         bus.ConnectionEvent
		summary, next string
	}{
		{
			bus.ConnectionEvent{Kind: bus.Refusal, Reason: "token_ended", Handle: "billing", Account: "shop", Token: "1"},
			"the login token has ended", "unibusctl token create --user billing --account shop",
		},
		{
			bus.ConnectionEvent{Kind: bus.Disconnect, Reason: "token_ended", Handle: "billing", Token: "1"},
			"the login token has ended", "unibusctl token create --user billing --rooms",
		},
		{bus.ConnectionEvent{Kind: bus.Refusal, Reason: "token"}, "no user has this login token", "unibusctl token list"},
		{
			bus.ConnectionEvent{Kind: bus.Refusal, Reason: "token", Handle: "billing", Account: "shop", Token: "1"},
			"the login token has a wrong secret", "unibusctl token create --user billing --account shop",
		},
		{
			bus.ConnectionEvent{Kind: bus.Refusal, Reason: "no_grant", Handle: "billing", Account: "a;b"},
			"the user has no grant for the account", "unibusctl account grant 'a;b' billing --read-only",
		},
		{
			bus.ConnectionEvent{Kind: bus.Refusal, Reason: "ambiguous", Handle: "billing"},
			"the client sent two credentials, or named two accounts, or its token is for another account", "unibusctl help account-logins",
		},
		{bus.ConnectionEvent{Kind: bus.Refusal, Reason: "from_a_later_release"}, "from a later release", ""},
	} {
		if got := Explain(c.event); got.Summary != c.summary || got.Next != c.next {
			t.Errorf("%+v: %+v, want %q and %q", c.event, got, c.summary, c.next)
		}
	}
}

func TestEveryRefusalSaysWhatToDo(t *testing.T) {
	for _, reasons := range []map[string]explanationRow{accessExplanations(), refusalExplanations()} {
		for reason := range reasons {
			if x := Explain((bus.ConnectionEvent{Kind: bus.Refusal, Reason: reason})); x.Advice == "" || strings.Contains(x.Next, "{") {
				t.Errorf("%s: %+v", reason, x)
			}
		}
	}
}
