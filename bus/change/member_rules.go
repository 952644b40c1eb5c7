package change

import (
	"bytes"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
)

// This file decides what a bus.MemberGrant does to a membership, and whether the caller may do that. The functions are
// pure: members.go stores the result.

// grantCommand is one caller's grant for one user in one room.
type grantCommand struct {
	bus.MemberGrant
	caller  Caller
	room    bus.RoomID
	user    bus.UserKey
	request approvedRequest // zero unless the grant approves an access request (Asked)
}

// approvedRequest is the access request that a grant approves.
type approvedRequest struct {
	at          time.Time
	trustedRoom bus.RoomID // the room whose members are approved automatically; empty if an owner approves
}

// specifiesTopics reports whether g sets the member's topics, rather than keeping them.
func (g grantCommand) specifiesTopics() bool { return g.Topics != nil || g.AllTopics }

// decideGrant returns the room membership or invitation that results from a grant, or an error if the caller may not
// make it. isRepeated is true if the user has this invitation already, so that nothing needs to be written. The room
// and the user must be active.
func decideGrant(state access.State, grant grantCommand) (next bus.Membership, isRepeated bool, err error) {
	// A caller who needs the user's consent, and doesn't have it in advance, can only invite them.
	callerKey, needsConsent := callerNeedingConsent(state, grant.caller, grant.user)
	needsConsent = needsConsent && !grant.Asked // approving the user's access request needs no further consent
	old := transition.Current(state, grant.room, grant.user)
	user, _, _ := state.User(grant.user)
	inviteOnly := needsConsent && !state.Person(callerKey).CoveredBy(user.Consent, grant.room) // user.Consent says who may add the user without asking
	next = applyGrant(state, grant, old, inviteOnly)

	if err := checkGrantedTopics(state, grant, old, next); err != nil {
		return next, false, err
	}
	if err := checkWidening(state, grant, old, next); err != nil {
		return next, false, err
	}

	if takesResponsibility(state, grant, old, next) {
		next = transitionsBy(grant.caller, state).Adopt(next) // the caller becomes the membership's grantor
	}

	// Limit how often a caller who needs consent adds the user or raises their role, because each time may force the
	// user to reconnect. Adds records the recent times.
	next.Adds = recentAdds(old.Adds, state.Now)
	raisesRole := old.Status != bus.Present || next.Role.Rank() > old.Role.Rank()
	if needsConsent && raisesRole {
		if isSameInvitation(state, old, next) {
			return old, true, nil
		}
		if err := checkAddRateLimit(state, callerKey, grant.user); err != nil {
			return next, false, err
		}
		next.Adds = append(next.Adds, bus.MemberAdd{By: callerKey, At: *timestampOf(state)})
	}

	if old.Status != bus.Present && next.Status == bus.Present {
		err = checkRoomLimit(state, grant.user)
	}
	return next, false, err
}

// transitionsBy returns the helper that changes membership records, with c as the author and state's time and level.
func transitionsBy(c Caller, state access.State) transition.Change {
	return transition.New(c.Name, state.Now, state.Level)
}

// applyGrant returns the membership old as changed by grant. It doesn't check whether the caller may make the change.
// If inviteOnly is true, a user who is not in the room gets an invitation instead of a membership.
func applyGrant(state access.State, grant grantCommand, old bus.Membership, inviteOnly bool) bus.Membership {
	transitions := transitionsBy(grant.caller, state)
	next := old
	if grant.specifiesTopics() {
		next = transitions.SetTopics(next, grant.Topics)
	}

	switch {
	case old.Status != bus.Present && inviteOnly:
		inviter, _ := bus.ParseUserKey(grant.caller.Name) // only users need consent, so the caller is a user
		next = transitions.Invite(next, grant.Role, grant.ExpiresAt, access.GrantTimestamp(state, inviter, grant.room))
		next.Admission = grant.Admission // for an encrypted room, the owner's signed approval
	case old.Status != bus.Present:
		// An automatically approved member stays only while they are in the trusted room.
		next = transitions.DependOn(transitions.Add(next, grant.Role, grant.ExpiresAt), grant.request.trustedRoom)
		next.Admission = grant.Admission
	case grant.onlyLimitsGroupMemberTopics(old):
		// Only the topics change, so the membership still ends with its single sign-on group.
		next = transitions.SetPermanentRole(next, grant.Role)
	case grant.ExpiresAt == nil && transition.IsByGroup(old):
		// A permanent grant detaches the membership from its single sign-on group.
		next = transitions.Adopt(transitions.SetPermanentRole(next, grant.Role))
	case grant.ExpiresAt == nil:
		next = transitions.SetPermanentRole(next, grant.Role)
	case grant.isCoveredBy(old): // a temporary grant never reduces a role that outlasts it
	case grant.repeatsExpiry(old):
		// The expiry stays the same, and so does any dependence on a group or another room.
		next = transitions.SetRole(next, grant.Role)
	default:
		next = transitions.DependOn(transitions.SetTemporaryRole(next, grant.Role, *grant.ExpiresAt), grant.request.trustedRoom)
	}

	// Record which access request the grant approves.
	if grant.Asked {
		next = transitions.Approve(old, next, grant.request.at)
	}
	return next
}

// Every grant has a role and an expiry, so a client that wants to change something else repeats the member's present
// role and expiry. The next two methods recognize such a repetition. A membership that ends with a group or with
// another room then still does so.

// onlyLimitsGroupMemberTopics reports whether g repeats the role that old has from a single sign-on group, only to set
// the topics.
func (g grantCommand) onlyLimitsGroupMemberTopics(old bus.Membership) bool {
	return transition.IsByGroup(old) && g.specifiesTopics() && g.ExpiresAt == nil && g.Role == old.PermanentRole()
}

// repeatsExpiry reports whether g keeps old's expiry without raising the role, and doesn't approve an access request.
func (g grantCommand) repeatsExpiry(old bus.Membership) bool {
	return !g.Asked && sameTime(g.ExpiresAt, old.ExpiresAt) && g.Role.Rank() <= old.Role.Rank()
}

// isCoveredBy reports whether the user's existing membership (old) makes the temporary grant g unnecessary, so that
// they keep their role. That is so if old's role is at least as high, and lasts at least as long.
func (g grantCommand) isCoveredBy(old bus.Membership) bool {
	if old.PermanentRole().Rank() >= g.Role.Rank() {
		return true
	}

	// A temporary role that outlasts g is kept only if g approves an access request (Asked), because any other grant is
	// meant to change the expiry. A role that ends with another room (Through) doesn't count as outlasting g.
	lastsLonger := old.Through == "" && old.ExpiresAt != nil && old.ExpiresAt.After(*g.ExpiresAt)
	return g.Asked && lastsLonger && old.Role.Rank() >= g.Role.Rank()
}

// checkWidening returns an error if the membership next gives more access than old, and grant's caller may not give
// that.
func checkWidening(state access.State, grant grantCommand, old, next bus.Membership) error {
	widening := transition.Compare(old, next)

	// In an automatic approval through a trusted room, whoever set the room's grant_to has already allowed the
	// temporary role. So check only the other ways in which access grows.
	if grant.request.trustedRoom != "" {
		widening.TemporaryRole = false
	}

	if widening == (transition.Widening{}) {
		return nil
	}

	// The last argument marks access with which the caller could get back in after losing their own.
	return mayGrantUntil(state, grant, widening.Until(next), widening.LeavesGroup || next.Role == bus.Owner)
}

// mayGrantUntil returns an error if g's caller may not give access to g's room until the given time (nil means
// permanently). givesControl marks access with which the caller could get back in after losing their own, such as the
// owner role.
func mayGrantUntil(state access.State, g grantCommand, until *time.Time, givesControl bool) error {
	recipient, _, _ := state.User(g.user)
	return access.MayDelegate(state, g.caller.Name, access.Delegation{Room: g.room, To: recipient, Until: until, Control: givesControl})
}

// takesResponsibility reports whether the caller of grant becomes the grantor of an existing membership. That happens
// if they grant the whole membership again, and are allowed to. It lets an owner confirm a membership that
// access.Violations reports as outlasting its original grantor's permissions. old and next are the membership before
// and after the grant.
func takesResponsibility(state access.State, grant grantCommand, old, next bus.Membership) bool {
	// This doesn't apply to new members, to memberships from a single sign-on group, or to the caller's own membership.
	if old.Status != bus.Present || transition.IsByGroup(old) || grant.caller.Name == grant.user.NKey() {
		return false
	}

	// Nor does it apply if the grant leaves the role as it is: a temporary grant that the existing role already covers,
	// or one that only sets topics.
	isCovered := grant.ExpiresAt != nil && grant.isCoveredBy(old)
	onlySetsTopics := grant.specifiesTopics() && next.Role == old.Role && sameTime(next.ExpiresAt, old.ExpiresAt)
	if isCovered || onlySetsTopics {
		return false
	}

	// If a permanent role remains behind a temporary one (Afterwards), the grant covers only a part of the membership.
	return next.Afterwards == "" && mayGrantUntil(state, grant, grant.ExpiresAt, grant.Role == bus.Owner) == nil
}

// isSameInvitation reports whether old is a valid invitation to the membership that next describes.
func isSameInvitation(state access.State, old, next bus.Membership) bool {
	checked, _ := state.Invitation(old)
	return checked.Status == bus.Invited && hasSamePermissions(old, next) && bytes.Equal(old.Admission, next.Admission)
}

func hasSamePermissions(a, b bus.Membership) bool {
	return a.Role == b.Role && sameTime(a.ExpiresAt, b.ExpiresAt) && a.Topics.Equal(b.Topics)
}
