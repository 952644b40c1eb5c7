package backup

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// KnownMachine is a machine user in the backup whose key was created by a user in Options.Revoked. Like `user revoke`,
// the restore doesn't revoke it, because an application depends on it.
type KnownMachine struct {
	bus.UserInfo
	KnownTo bus.Handle `json:"known_to"`
}

// findKnownMachines returns the machine users whose keys were created by one of the revoked users, and so may still be
// known to that user. Other credentials that these users have seen aren't listed, because the restore itself
// invalidates them.
func findKnownMachines(users access.State, revoked []bus.UserKey) (known []KnownMachine) {
	for _, key := range revoked {
		user, _, _ := users.User(key)
		before := access.UserAccess(users, user)
		before.Seen = access.SeenBy(users, key)

		// Ask which keys a revocation of this user would leave working.
		for _, machine := range consequence.Predict(before, consequence.Revoke, users.Now).Left.Keys {
			isListed := slices.ContainsFunc(known, func(m KnownMachine) bool { return m.SignPub == machine.SignPub })
			if !isListed && !slices.Contains(revoked, machine.SignPub) {
				known = append(known, KnownMachine{machine, user.Handle})
			}
		}
	}
	return known
}
