package ui

import (
	"testing"

	"unibus.internal/bus"
)

func asAuditor(bus.AppAccount) standing { return standing{isInspector: true, isViewer: true} }

// If something could not be checked, the overview says so, and never that all is well.
func TestOverviewNamesWhatIsNotKnownOfAccounts(t *testing.T) {
	accounts := []accountRow{{Name: "shop", Declared: true}}
	for name, found := range map[string]*bus.Attention{
		"a failed request":   nil,
		"a silent node":      {AppCoverage: bus.AppCoverage{Missing: []string{"n2"}}},
		"too many consumers": {AppCoverage: bus.AppCoverage{Incomplete: []bus.AppAccount{"shop"}}},
	} {
		if got := accountAttention(accounts, found, asAuditor); len(got.Unknown) != 1 {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if got := accountAttention(accounts, &bus.Attention{}, asAuditor); len(got.Unknown) != 0 {
		t.Errorf("with all figures: %+v", got)
	}
}

func TestProblemsLinkToPagesThatTheUserMayOpen(t *testing.T) {
	viewer, owner := standing{isViewer: true}, standing{isViewer: true, isOwner: true}
	refused := bus.AttentionItem{Kind: bus.AttentionLoginRefused, Account: "shop", User: "bob"}
	removed := bus.AttentionItem{Kind: bus.AttentionStreamRemoved, Account: "shop", Stream: "JOBS", User: "bob"}
	stalled := bus.AttentionItem{Kind: bus.AttentionConsumerStalled, Account: "shop", Stream: "JOBS", Consumer: "a#b"}
	for _, tt := range []struct {
		item bus.AttentionItem
		user standing
		want string
	}{
		{refused, asAuditor(""), "people/bob"},
		{refused, viewer, "accounts/shop//problems"},
		{refused, standing{}, "people"},
		{removed, asAuditor(""), "happened/24///shop/delete"},
		{removed, owner, "accounts/shop//audit"},
		{removed, viewer, "accounts/shop"},
		{stalled, asAuditor(""), "accounts/shop/JOBS/consumers/a%23b"},
		{stalled, viewer, "accounts/shop/JOBS/consumers/a%23b"},
		{bus.AttentionItem{Kind: bus.AttentionFormerOwner, Account: "shop", User: "ann"}, owner, "accounts/shop//tokens"},
	} {
		if got := newAttentionItem(tt.item, tt.user).Page; got != tt.want {
			t.Errorf("%s for %+v links to %s, want %s", tt.item.Kind, tt.user, got, tt.want)
		}
	}
}
