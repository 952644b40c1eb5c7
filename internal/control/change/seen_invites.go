package change

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// InvitesSeenBy returns the invites that are valid in state, and that depend on the permissions of user k, or whose
// token k may know. If the single-use invites cannot be read, it returns the reusable invites and an error.
func (s *Store) InvitesSeenBy(ctx context.Context, state access.State, k bus.UserKey) ([]bus.InviteInfo, error) {
	return invitesSeenBy(state, k, func() ([]bus.InviteInfo, error) { return s.core.listInvites(ctx) })
}

// invitesSeenBy implements Store.InvitesSeenBy. It doesn't modify the single-use invites that listInvites returns.
func invitesSeenBy(state access.State, k bus.UserKey, listInvites func() ([]bus.InviteInfo, error)) (seen []bus.InviteInfo, err error) {
	// Single-use invites are valid only while their creator is an active admin or owner, so don't read them otherwise.
	if u, _, _ := state.User(k); cannotInviteReason(u, state.Now) == "" || len(access.OwnedAccounts(state, k)) > 0 {
		seen, err = listInvites()
		seen = withValidity(state, slices.DeleteFunc(slices.Clone(seen), func(i bus.InviteInfo) bool { return i.CreatedBy != k.NKey() }))
	}

	return usableInvites(append(seen, reusableInvitesSeenBy(state, k)...), state.Now), err
}

// reusableInvitesSeenBy returns the reusable invites that depend on the permissions of user k, or whose token k may know.
func reusableInvitesSeenBy(state access.State, k bus.UserKey) (seen []bus.InviteInfo) {
	person := state.Person(k) // the user may have seen a token while they had another key
	isTheirs := func(actor string) bool {
		key, err := bus.ParseUserKey(actor)
		return err == nil && person.HasKey(key)
	}
	for i, revision := range access.ReusableInvites(state) {
		if i.CreatedBy == k.NKey() || slices.ContainsFunc(whoMayKnowToken(i), isTheirs) {
			seen = append(seen, reusableInviteInfo(state, i, revision))
		}
	}
	return seen
}

// usableInvites returns the invites that can still be used at now, newest first. It modifies the given slice.
func usableInvites(invites []bus.InviteInfo, now time.Time) []bus.InviteInfo {
	invites = slices.DeleteFunc(invites, func(i bus.InviteInfo) bool {
		return i.Status != bus.InviteOpen || i.Dead != "" || !now.Before(i.ExpiresAt)
	})
	slices.SortFunc(invites, compareNewestFirst)
	return invites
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
