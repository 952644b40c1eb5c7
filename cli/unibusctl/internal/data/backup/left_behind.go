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

// findKnownMachines returns the machine users whose private keys one of the revoked users created, and so may still
// have. The other credentials that the revoked users have seen aren't listed, because restoring the backup invalidates
// them.
func findKnownMachines(users access.State, revoked []bus.UserKey) (known []KnownMachine) {
	for _, key := range revoked {
		user, _, _ := users.User(key)

		// Describe what the user has access to, and which secrets they have seen.
		before := access.UserAccess(users, user)
		before.Seen = access.SeenBy(users, key)

		// Left.Keys are the keys that the user knows and that would keep working after the user's revocation.
		for _, machine := range consequence.Predict(before, consequence.Revoke, users.Now).Left.Keys {
			isListed := slices.ContainsFunc(known, func(m KnownMachine) bool { return m.SignPub == machine.SignPub })
			if !isListed && !slices.Contains(revoked, machine.SignPub) {
				known = append(known, KnownMachine{machine, user.Handle})
			}
		}
	}
	return known
}
