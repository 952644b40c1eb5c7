package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// InvitesSeenBy returns the invites that are valid in state, and that depend on the permissions of user k, or whose
// token k may know. If the single-use invites cannot be read, it returns the reusable invites and an error.
func (s *Store) InvitesSeenBy(ctx context.Context, state access.State, k bus.UserKey) (seen []bus.InviteInfo, err error) {
	// Single-use invites are valid only while their creator is an active admin, so don't read them otherwise.
	if u, _, _ := state.User(k); cannotInviteReason(u, state.Now) == "" {
		seen, err = s.core.listInvites(ctx)
		seen = withValidity(state, slices.DeleteFunc(seen, func(i bus.InviteInfo) bool { return i.CreatedBy != k.NKey() }))
	}

	// Add the reusable invites. The user may have seen a token while they had another key.
	person := state.Person(k)
	isTheirs := func(actor string) bool {
		key, err := bus.ParseUserKey(actor)
		return err == nil && person.HasKey(key)
	}
	for i, revision := range access.ReusableInvites(state) {
		if i.CreatedBy == k.NKey() || slices.ContainsFunc(whoMayKnowToken(i), isTheirs) {
			seen = append(seen, reusableInviteInfo(state, i, revision))
		}
	}

	// Drop the invites that can't be used any more.
	seen = slices.DeleteFunc(seen, func(i bus.InviteInfo) bool {
		return i.Status != bus.InviteOpen || i.Dead != "" || !state.Now.Before(i.ExpiresAt)
	})
	slices.SortFunc(seen, compareNewestFirst)
	return seen, err
}

// whoMayKnowToken returns the admins who may have been shown the current token of a reusable invite.
func whoMayKnowToken(i access.ReusableInvite) []string {
	switch {
	case len(i.SeenBy) > 0:
		return i.SeenBy
	// A record from before storage format level 10 has no SeenBy. It shows that the invite has passed from one admin to
	// another, but not whether the token was replaced then, so both count.
	case i.TakenOverFrom != "":
		return []string{i.TakenOverFrom, i.CreatedBy}
	}
	return []string{i.CreatedBy}
}
