package record

import (
	"time"

	"unibus.internal/bus"
)

// MayBeLeaf reports whether u may connect a leaf node to account at now. Only an active machine user with full access
// may, because subject permissions can't restrict a leaf node: nats-server checks its subjects before it applies the
// account's mappings, and doesn't check its reply subjects at all.
func (u User) MayBeLeaf(account bus.AppAccount, now time.Time) bool {
	grant, hasGrant := u.GrantFor(account, now)
	return hasGrant && grant.Mode == bus.AccountFull && u.Kind().IsMachine() && u.ActiveAt(now)
}
