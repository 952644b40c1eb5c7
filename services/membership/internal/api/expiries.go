package api

import (
	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/watch/expiry"
)

// maxExpiries is the largest number of expiries in one response.
const maxExpiries = 1000

// listExpiries returns upcoming expiries, such as those of users, tokens and certificates. It also returns an attention
// item for each one that the caller must act on. Callers other than admins and auditors get only their own expiries,
// and those in the accounts that they view.
func (a *api) listExpiries(c *caller) (expiries []bus.UpcomingExpiry, items []bus.AttentionItem) {
	var visible []expiry.Item
	if c.isAdminOrAuditor() {
		visible = expiry.All(c.state, a.presence, a.cluster().Nodes)
	} else {
		visible = expiry.OfUser(c.state, a.presence, c.key, c.accountsWith(viewer)...)
	}

	expiries = []bus.UpcomingExpiry{}
	for _, e := range visible {
		e.Next = c.nextStepFor(e.Next, e.User, e.Account)
		expiries = append(expiries, e.UpcomingExpiry)
		if e.NeedsAttentionOf(c.key) {
			items = append(items, bus.AttentionItem{
				Kind: bus.AttentionExpiring, What: e.What, Next: e.Next, Account: e.Account, User: e.User, Room: e.Room,
			})
		}
	}
	return expiries, items
}
