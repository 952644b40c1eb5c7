package change

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// This file describes how a user's access differs between two states of a previewed plan.

// effectFinder describes what one change does to a user. Its functions read the credentials that users have seen, as
// they were before the plan. Each does its work once, and only if a change needs it.
type effectFinder struct {
	seen        func() *access.SeenIndex
	listInvites func() ([]bus.InviteInfo, error)
}

// find returns what the change from oldState to newState does to user k.
func (f effectFinder) find(oldState, newState access.State, k bus.UserKey) (bus.UserEffect, error) {
	before, after := userAccessIn(oldState, k), userAccessIn(newState, k)
	effect := bus.UserEffect{User: after.User, RoleBefore: before.User.Role, Rooms: diffMemberships(oldState, newState, k)}

	effect.Consequences = impact.ConsequencesOf(before, after, newState.Now)
	if !effect.Consequences.Narrows { // the secrets that a user knows matter only if they lose something
		return effect, nil
	}

	// The list of those secrets is much the same after each of the user's changes. So a major loss gets all of it, and a
	// minor one only the hooks of the rooms in which the user's membership changes.
	if isMajorLoss(before.User, after.User, newState.Now) {
		invites, err := invitesSeenBy(oldState, k, f.listInvites)
		if err != nil {
			return effect, err
		}
		before.Seen = f.seen().SeenBy(k)
		before.Seen.Invites = invites
		before.Seen.UnmarkedUsers = nil // they aren't known to have a secret, and an admin may have added thousands
	} else if len(effect.Rooms) > 0 {
		before.Seen.Hooks = slices.DeleteFunc(f.seen().HooksSeenBy(k), func(hook bus.HookInfo) bool {
			return !slices.ContainsFunc(effect.Rooms, func(d bus.MembershipDiff) bool { return d.Room == hook.Room })
		})
	}
	effect.Consequences = impact.ConsequencesOf(before, after, newState.Now)
	return effect, nil
}

// isMajorLoss reports whether a user can't log in after a change, is no longer an admin, or expires sooner. It ignores
// the expiry that each single sign-on extends, unless that has passed.
func isMajorLoss(before, after bus.UserInfo, now time.Time) bool {
	canLogIn := after.Status == bus.Active && (after.ExpiresAt == nil || after.ExpiresAt.After(now))
	losesAdminRole := before.Role == bus.Admin && after.Role != bus.Admin
	oldExpiry, newExpiry := before.FixedExpiry(), after.FixedExpiry()
	expiresSooner := newExpiry != nil && (oldExpiry == nil || newExpiry.Before(*oldExpiry))
	return !canLogIn || losesAdminRole || expiresSooner
}

// userAccessIn returns the access of user k, which is zero if there is no such user.
func userAccessIn(state access.State, k bus.UserKey) bus.UserAccess {
	u, _, exists := state.User(k)
	if !exists {
		return bus.UserAccess{}
	}
	return access.UserAccess(state, u)
}

// diffMemberships returns the memberships of user k that differ between two states, sorted by room.
func diffMemberships(oldState, newState access.State, k bus.UserKey) (diffs []bus.MembershipDiff) {
	before, after := membershipTerms(oldState, k), membershipTerms(newState, k)
	for id, terms := range before {
		if !isSameTerms(terms, after[id]) {
			diffs = append(diffs, bus.MembershipDiff{Room: id, Before: terms, After: after[id]})
		}
	}
	for id, terms := range after {
		if _, wasMember := before[id]; !wasMember {
			diffs = append(diffs, bus.MembershipDiff{Room: id, After: terms})
		}
	}

	slices.SortFunc(diffs, func(a, b bus.MembershipDiff) int { return cmp.Compare(a.Room, b.Room) })
	return diffs
}

// membershipTerms returns what user k has in each active room of which they are a member.
func membershipTerms(state access.State, k bus.UserKey) map[bus.RoomID]bus.MembershipTerms {
	terms := map[bus.RoomID]bus.MembershipTerms{}
	for _, m := range state.MembershipsOf(k) {
		if room, _, _ := state.Room(m.Room); m.Status == bus.Present && room.Status == bus.RoomActive {
			terms[m.Room] = bus.MembershipTerms{
				Role: m.Role, ExpiresAt: m.ExpiresAt, Afterwards: m.Afterwards, Through: m.Through,
				ByGroup: transition.IsByGroup(m.Membership), Topics: usableTopics(m.Membership),
			}
		}
	}
	return terms
}

func isSameTerms(a, b bus.MembershipTerms) bool {
	return a.Role == b.Role && sameTime(a.ExpiresAt, b.ExpiresAt) && a.Afterwards == b.Afterwards && a.Through == b.Through &&
		a.ByGroup == b.ByGroup && a.Topics.Equal(b.Topics)
}

// outcomeOf compares the access that user k has without and with a whole plan, both now and after record.ImminentLoss.
func outcomeOf(initial, final access.State, k bus.UserKey) bus.UserOutcome {
	after := userAccessIn(final, k)
	outcome := bus.UserOutcome{User: after.User, LosesAccess: impact.ConsequencesOf(userAccessIn(initial, k), after, final.Now).LosesAccess}

	for _, at := range []time.Time{final.Now, final.Now.Add(record.ImminentLoss)} {
		change := impact.ConsequencesOf(lastingAccessAt(initial, k, at), lastingAccessAt(final, k, at), at)
		endsGrant := slices.ContainsFunc(change.Grants, func(d bus.GrantDiff) bool { return d.After == nil })
		outcome.LosesAccessSoon = outcome.LosesAccessSoon || change.LosesAccess
		outcome.LosesGrantSoon = outcome.LosesGrantSoon || endsGrant
	}
	return outcome
}

// lastingAccessAt returns user k's present rooms, with the grants that they have at the given time. It counts only an
// expiry that an admin has set, because a user who merely has to sign in again has lost nothing.
func lastingAccessAt(state access.State, k bus.UserKey, at time.Time) bus.UserAccess {
	u, _, _ := state.User(k)
	userAccess := userAccessIn(state, k)
	userAccess.User.ExpiresAt = userAccess.User.FixedExpiry()
	userAccess.Grants = access.GrantInfos(u, at, access.CurrentGrants)
	return userAccess
}
