package rescue

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file finds the secrets that the users in RestoreOptions.Revoked may still have.

// revokedPerson is a user in RestoreOptions.Revoked.
type revokedPerson struct {
	access.Person
	held map[string]bool // their own nkeys, and those of machines that they added
}

type revokedPeople []revokedPerson

func findRevokedPeople(users access.State, keys []bus.UserKey) (people revokedPeople) {
	for _, k := range keys {
		person := users.Person(k)
		people = append(people, revokedPerson{person, access.KeysHeldBy(users, person)})
	}
	return people
}

// find returns the username of the first person who fits.
func (people revokedPeople) find(fits func(revokedPerson) bool) (_ bus.Handle, isFound bool) {
	i := slices.IndexFunc(people, fits)
	if i < 0 {
		return "", false
	}
	return people[i].Handle, true
}

func (people revokedPeople) whoKnowsToken(t bus.LoginToken) (_ bus.Handle, isKnown bool) {
	return people.find(func(p revokedPerson) bool { return p.held[t.CreatedBy] })
}

func (people revokedPeople) whoKnowsHook(h bus.HookInfo) (_ bus.Handle, isKnown bool) {
	return people.find(func(p revokedPerson) bool {
		return slices.ContainsFunc(h.Secrets, func(secret bus.HookSecretInfo) bool { return p.held[secret.SeenBy] })
	})
}
