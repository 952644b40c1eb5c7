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
	seen bus.Credentials // includes what was created with the keys of machines that they added
}

type revokedPeople []revokedPerson

func findRevokedPeople(users access.State, keys []bus.UserKey) (people revokedPeople) {
	for _, k := range keys {
		person := users.Person(k)
		people = append(people, revokedPerson{person, access.SeenBy(users, person.Key)})
	}
	return people
}

func (p revokedPerson) hasNKey(nkey string) bool {
	k, err := bus.ParseUserKey(nkey)
	return err == nil && p.HasKey(k)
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
	return people.find(func(p revokedPerson) bool {
		return p.hasNKey(t.CreatedBy) || slices.ContainsFunc(p.seen.Tokens, func(seen bus.LoginTokenInfo) bool { return seen.ID == t.ID })
	})
}

func (people revokedPeople) whoKnowsHook(h bus.HookInfo) (_ bus.Handle, isKnown bool) {
	return people.find(func(p revokedPerson) bool {
		return slices.ContainsFunc(h.Secrets, func(secret bus.HookSecretInfo) bool { return p.hasNKey(secret.SeenBy) }) ||
			slices.ContainsFunc(p.seen.Hooks, func(seen bus.HookInfo) bool { return seen.SignPub == h.SignPub })
	})
}
