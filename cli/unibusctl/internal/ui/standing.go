package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// standing is what the user may see and do in one application account. The API enforces it. The web UI checks first,
// because the audit log would record each rejected request.
type standing struct {
	isInspector bool // an admin or auditor
	isViewer    bool // sees the account's users, connections and rejected logins
	isOwner     bool
}

// standingIn returns the user's standing in an account, as of the last response from the API.
func (rm *roomManager) standingIn(account bus.AppAccount) standing {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me == nil {
		return standing{}
	}

	isInspector := rm.me.Role.MayInspect()
	return standing{
		isInspector: isInspector,
		isViewer:    isInspector || slices.Contains(rm.me.ViewedAccounts, account),
		isOwner:     slices.Contains(rm.me.OwnedAccounts, account),
	}
}

// ownershipEnd returns the fixed time at which an owner of an account stops being one, or nil if there is none.
func ownershipEnd(owner bus.UserDetail, account bus.AppAccount) *time.Time {
	var grantEnd *time.Time
	if i := slices.IndexFunc(owner.Grants, func(g bus.GrantInfo) bool { return g.Account == account }); i >= 0 {
		for _, period := range periodsOf(owner.Grants[i]) {
			if !period.Rights.Owner {
				break
			}
			grantEnd = period.ExpiresAt
		}
	}

	userEnd := owner.ExpiresAt
	if owner.Account != nil { // with single sign-on, ExpiresAt is only the end of the session
		userEnd = owner.Account.Until
	}
	if grantEnd == nil || (userEnd != nil && userEnd.Before(*grantEnd)) {
		return userEnd
	}
	return grantEnd
}

// refreshMe asks the API about the user, and updates the header of all open pages.
func (rm *roomManager) refreshMe(ctx context.Context) (bus.UserDetail, error) {
	requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	me, err := rm.server.API.Me(requestCtx)
	if ctx.Err() != nil { // the page that asked has been closed, which says nothing about the API
		return me, err
	}

	rm.mu.Lock()
	rm.meErr = err
	if err == nil {
		rm.me = &me
	}
	rm.mu.Unlock()
	rm.server.dataChanged.notify()
	return me, err
}

// waitUntilRoomsAreOpen waits for the API's first response about the user, and for as long as the user has a default
// account, as every home user does. Their key leads to that account, where subscribing to the notices about rooms would
// show up as a permission violation. It returns false if ctx is done first.
func (rm *roomManager) waitUntilRoomsAreOpen(ctx context.Context) bool {
	for {
		wake := rm.server.dataChanged.changed()
		rm.mu.Lock()
		isKnown := rm.me != nil || rm.meErr != nil
		hasDefaultAccount := rm.me != nil && rm.me.DefaultAccount != ""
		rm.mu.Unlock()
		if isKnown && !hasDefaultAccount {
			return true
		}

		select {
		case <-wake:
		case <-ctx.Done():
			return false
		}
	}
}
