package api

import (
	"slices"

	"unibus.internal/bus"
)

// homeUserOperations lists the only operations that a user with a home account may call. The account's owners may hold
// such a user's key, so it must open nothing beyond that account: no rooms, and no lookups of other users. The list has
// operations instead of actions, so that a new route is closed even if it reuses an action.
var homeUserOperations = []string{
	"showMe", "showBudget", "showRevisions", "explainAccess", "listCredentials",
	"rotateUser", "setEncryptionKey", // clients publish an encryption key when they join or rotate
	"createLoginToken", "rotateLoginToken", "revokeLoginToken",
	"listGrants", "listLoginTokens", "listWorkloadLogins", "listAppAccounts",
	"listConnections", "listConnectionEvents", "diagnoseUser",
	"listAppStreams", "listAppConsumers", "listAttention",
}

// home returns the application account to which the caller is confined, or "" if there is none.
func (c *caller) home() bus.AppAccount { return c.access.User.Home }

// checkHomeUserMayCall returns a bus.Forbidden error if the caller has a home account and may not call op. The
// operation's own authorization still follows.
func (c *caller) checkHomeUserMayCall(op *operation) error {
	if c.home() == "" || op.Path == unmatchedRoute || slices.Contains(homeUserOperations, op.ID) {
		return nil
	}
	return bus.E(bus.Forbidden, "you may not do this, because your user is confined to account %s", c.home()).WithHint("unibusctl whoami")
}
