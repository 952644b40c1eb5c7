package rescue

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file finds the secrets that the users in RestoreOptions.Revoked may still have.

// revokedPerson is a user in RestoreOptions.Revoked.
type revokedPerson struct {
	access.Person
	heldKeys map[string]bool // their own nkeys, and those of machine users that they added
}

type revokedPeople []revokedPerson

// findRevokedPeople looks up the users with the given keys, along with all the nkeys whose seeds they may have.
func findRevokedPeople(users access.State, keys []bus.UserKey) (people revokedPeople) {
	for _, k := range keys {
		person := users.Person(k)
		people = append(people, revokedPerson{person, access.KeysHeldBy(users, person)})
	}
	return people
}

// find returns the username of the first person for whom matches returns true.
func (people revokedPeople) find(matches func(revokedPerson) bool) (_ bus.Handle, isFound bool) {
	i := slices.IndexFunc(people, matches)
	if i < 0 {
		return "", false
	}
	return people[i].Handle, true
}

// whoKnowsToken returns a revoked user who may know a login token, because they hold the key that created it.
func (people revokedPeople) whoKnowsToken(t record.LoginToken) (_ bus.Handle, isKnown bool) {
	return people.find(func(p revokedPerson) bool { return p.heldKeys[t.CreatedBy] })
}

// whoKnowsHook returns a revoked user who may know a webhook's secret, because they hold a key that has seen it.
func (people revokedPeople) whoKnowsHook(h bus.HookInfo) (_ bus.Handle, isKnown bool) {
	return people.find(func(p revokedPerson) bool {
		return slices.ContainsFunc(h.Secrets, func(secret bus.HookSecretInfo) bool { return p.heldKeys[secret.SeenBy] })
	})
}
