package backup

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/internal/control/access"
)

// KnownMachine is a machine user in the backup whose key was created by a user in Options.Revoked. Like `user revoke`,
// the restore doesn't revoke it, because an application depends on it.
type KnownMachine struct {
	bus.UserInfo
	KnownTo bus.Handle `json:"known_to" doc:"The revoked person who may still have this machine user's key."`
}

// findKnownMachines returns the machine users whose private keys may be known to one of the revoked users, because that
// user created them. The other credentials that the revoked users have seen aren't listed, because restoring the backup
// invalidates them. records holds the backup's access records.
func findKnownMachines(records access.State, revoked []bus.UserKey) (known []KnownMachine) {
	for _, key := range revoked {
		user, _, _ := records.User(key)

		// Describe what the user has access to, and (in Seen) which secrets they have handled.
		userAccess := access.UserAccess(records, user)
		userAccess.Seen = access.SeenBy(records, key)

		// Work out what a revocation would leave behind. Left.Keys are the machine users whose keys this user knows,
		// and that would keep working.
		for _, machine := range consequence.Predict(userAccess, consequence.Revoke, records.Now).Left.Keys {
			isListed := slices.ContainsFunc(known, func(m KnownMachine) bool { return m.SignPub == machine.SignPub })
			if !isListed && !slices.Contains(revoked, machine.SignPub) {
				known = append(known, KnownMachine{machine, user.Handle})
			}
		}
	}
	return known
}
