package api

import (
	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/expiry"
)

// maxExpiries is the largest number of expiries in one response.
const maxExpiries = 1000

// listExpiries returns what will end, and an item for each expiry that the caller must attend to. Anybody but an admin or auditor
// gets only their own.
func (a *api) listExpiries(c *caller) (expiries []bus.UpcomingExpiry, items []bus.AttentionItem) {
	var visible []expiry.Item
	if c.isAdminOrAuditor() {
		visible = expiry.All(c.state, a.presence, a.cluster().Nodes)
	} else {
		visible = expiry.OfUser(c.state, a.presence, c.key)
	}
	expiries = []bus.UpcomingExpiry{}
	for _, e := range visible {
		expiries = append(expiries, e.UpcomingExpiry)
		if e.NeedsAttentionOf(c.key) {
			items = append(items, bus.AttentionItem{
				Kind: bus.AttentionExpiring, What: e.What, Next: e.Next, Account: e.Account, User: e.User, Room: e.Room,
			})
		}
	}
	return expiries, items
}
