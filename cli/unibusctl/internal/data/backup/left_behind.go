package backup

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// KnownMachine is a machine of the backup whose key a user in Options.Revoked has created. The restore does not revoke it, as user
// revoke does not, because a program depends on it.
type KnownMachine struct {
	bus.UserInfo
	KnownTo bus.Handle `json:"known_to"`
}

// findKnownMachines returns the machines that the revoked users leave behind. A restore itself ends all else that they have seen.
func findKnownMachines(users access.State, revoked []bus.UserKey) (known []KnownMachine) {
	for _, k := range revoked {
		u, _, _ := users.User(k)
		before := access.UserAccess(users, u)
		before.Seen = access.SeenBy(users, k)
		for _, machine := range consequence.Predict(before, consequence.Revoke, users.Now).Left.Keys {
			isListed := slices.ContainsFunc(known, func(m KnownMachine) bool { return m.SignPub == machine.SignPub })
			if !isListed && !slices.Contains(revoked, machine.SignPub) {
				known = append(known, KnownMachine{machine, u.Handle})
			}
		}
	}
	return known
}
