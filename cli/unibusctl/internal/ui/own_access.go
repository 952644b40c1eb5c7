package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// accountRequest names an application account.
type accountRequest struct {
	Account bus.AppAccount `json:"account"`
}

// grantOwnReadAccess gives an admin who has no grant for an account read-only access for an hour.
func grantOwnReadAccess(ctx context.Context, s *server, in accountRequest) (bus.Change, error) {
	me, err := s.API.Me(ctx)
	if err != nil {
		return bus.Change{}, err
	}

	// The new grant would replace an existing one, and so end that access in an hour.
	if hasGrant(me, in.Account) {
		return bus.Change{}, bus.E(bus.Conflict, "nothing was changed, because you already have access to account %s", in.Account)
	}

	return s.API.GrantAccount(ctx, in.Account, me.NKey, bus.GrantChange{
		Rights: new(bus.ReadOnlyRights()), Expires: true, ExpiresAt: new(s.now().Add(time.Hour)), Temporary: true,
	})
}

func hasGrant(user bus.UserDetail, account bus.AppAccount) bool {
	return slices.ContainsFunc(user.Grants, func(g bus.GrantInfo) bool { return g.Account == account })
}
