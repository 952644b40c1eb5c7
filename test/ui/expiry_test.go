package ui

import (
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The overview and the account's page warn of a token in its last days.
func TestUIWarnsOfExpiry(t *testing.T) {
	tier.Long(t)
	s := newUISuite(t, cluster.Options{Accounts: []string{"shop"}})
	s.AddOldMachine("billing", "shop", 73*time.Hour)
	page, _ := s.page(t, s.alice)
	c := inFront(t, page)
	for _, path := range []string{"accounts/shop", "cluster"} {
		c.visit(path, "of billing for account shop expires in 3 days")
		c.wantTexts("#attention .plate", "expiring")
	}
}
