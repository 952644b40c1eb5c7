package ui

import (
	"testing"

	"unibus.internal/bus"
)

// If something could not be checked, the overview says so, and never that all is well.
func TestOverviewNamesWhatIsNotKnownOfAccounts(t *testing.T) {
	accounts := []accountRow{{Name: "shop", Declared: true}}
	for name, found := range map[string]*bus.Attention{
		"a failed request":   nil,
		"a silent node":      {AppCoverage: bus.AppCoverage{Missing: []string{"n2"}}},
		"too many consumers": {AppCoverage: bus.AppCoverage{Incomplete: []bus.AppAccount{"shop"}}},
	} {
		if got := accountAttention(accounts, found); len(got.Unknown) != 1 {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if got := accountAttention(accounts, &bus.Attention{}); len(got.Unknown) != 0 {
		t.Errorf("with all figures: %+v", got)
	}
}
