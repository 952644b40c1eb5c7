package change

import (
	"bytes"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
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

// decideGrant works out what happens when a caller adds a user to a room or changes their role. It returns the new
// membership or invitation, or an error if the caller may not make the change. isRepeated is true if the user has this
// invitation already, so that nothing needs to be written. The room and the user must be active.
func decideGrant(state access.State, grant grantCommand) (next record.Membership, isRepeated bool, err error) {
	// An ordinary user needs somebody's consent to add them to a room. Admins and operators don't.
	callerKey, needsConsent := callerNeedingConsent(state, grant.caller, grant.user)
	needsConsent = needsConsent && !grant.Asked // Asked: the user requested access, and so has agreed
	old := transition.Current(state, grant.room, grant.user)
	user, _, _ := state.User(grant.user)

	// The user can consent in advance, by listing people or rooms in user.Consent. If that doesn't include this caller
	// or room, the user only gets an invitation.
	mustInvite := needsConsent && !state.Person(callerKey).CoveredBy(user.Consent, grant.room)
	next = applyGrant(state, grant, old, mustInvite)

	// When an invitation is accepted, only its first role is checked against the inviter's permissions.
	if next.Status == bus.Invited && grant.Afterwards != "" {
		return next, false, bus.E(bus.Conflict, "%s must first accept an invitation to room %s, and an invitation can have only one role",
			state.NameOf(grant.user), grant.room)
	}
	if err := checkGrantedTopics(state, grant, old, next); err != nil {
		return next, false, err
	}
	if err := checkMayGrantIncrease(state, grant, old, next); err != nil {
		return next, false, err
	}
	if err := checkTermIsNamed(state, grant, old, next); err != nil {
		return next, false, err
	}

	if takesResponsibility(state, grant, old, next) {
		next = transitionsBy(grant.caller, state).Adopt(next) // the caller becomes the membership's grantor
	}

	// A connection's permissions are fixed at login, so each new room or higher role may force the user to reconnect.
	// To prevent harassment, limit how often an ordinary caller can cause that. Adds is the membership's log of such
	// events.
	next.Adds = recentAdds(old.Adds, state.Now)
	raisesRole := old.Status != bus.Present || next.Role.Rank() > old.Role.Rank()
	if needsConsent && raisesRole {
		if isSameInvitation(state, old, next) {
			return old, true, nil
		}
		if err := checkAddRateLimit(state, callerKey, grant.user); err != nil {
			return next, false, err
		}
		next.Adds = append(next.Adds, record.MemberAdd{By: callerKey, At: *timestampOf(state)})
	}

	if old.Status != bus.Present && next.Status == bus.Present {
		err = checkRoomLimit(state, grant.user)
	}
	return next, false, err
}

// transitionsBy returns the helper that changes membership records, with c as the author and state's time.
func transitionsBy(c Caller, state access.State) transition.Change {
	return transition.New(c.Name, state.Now)
}

// applyGrant returns the membership old as changed by grant. It doesn't check whether the caller may make the change.
// If inviteOnly is true, a user who is not in the room gets an invitation instead of a membership.
//
// A membership can depend on two outside things. One that came from a single sign-on group ends when the user leaves
// the group. A temporary role that was approved automatically ends when the user leaves the "trusted" room that
// qualified them.
func applyGrant(state access.State, grant grantCommand, old record.Membership, inviteOnly bool) record.Membership {
	edit := transitionsBy(grant.caller, state)
	next := old
	if grant.specifiesTopics() {
		next = edit.SetTopics(next, grant.Topics)
	}

	switch {
	// The user isn't in the room yet, and is either invited or added.
	case old.Status != bus.Present && inviteOnly:
		inviter, _ := bus.ParseUserKey(grant.caller.Name) // only users need consent, so the caller is a user
		next = edit.Invite(next, grant.Role, grant.ExpiresAt, access.GrantTimestamp(state, inviter, grant.room) /* invited at */)
		next.Admission = grant.Admission // for an encrypted room, the owner's signed approval
	case old.Status != bus.Present:
		next = edit.DependOn(edit.Add(next, grant.Role, grant.ExpiresAt), grant.request.trustedRoom) // trustedRoom is empty unless the approval is automatic
		next.Admission = grant.Admission
		if grant.Replace {
			next = edit.ReplaceRoles(next, grant.Role, grant.ExpiresAt, grant.Afterwards)
		}
	// The user is a member, and the grant describes all their roles.
	case grant.Replace:
		next = edit.ReplaceRoles(next, grant.Role, grant.ExpiresAt, grant.Afterwards)
	// The user is a member, and the grant is permanent.
	case grant.onlyLimitsGroupMemberTopics(old):
		// It repeats the role from the user's group, just to change the topics. So set that role again, and keep the
		// dependence on the group.
		next = edit.SetPermanentRole(next, grant.Role)
	case grant.ExpiresAt == nil && transition.IsByGroup(old):
		// Any other permanent grant ends the dependence on the group: Adopt makes the caller the grantor instead.
		next = edit.Adopt(edit.SetPermanentRole(next, grant.Role))
	case grant.ExpiresAt == nil:
		next = edit.SetPermanentRole(next, grant.Role)
	// The user is a member, and the grant is temporary.
	case grant.keepsExistingRole(old): // they have as much already, so the role stays as it is
	case grant.repeatsExpiry(old):
		// The expiry stays the same, and so does any dependence on a group or another room.
		next = edit.SetRole(next, grant.Role)
	default:
		// Give a temporary role with a new expiry.
		next = edit.DependOn(edit.SetTemporaryRole(next, grant.Role, *grant.ExpiresAt), grant.request.trustedRoom)
	}

	// If the grant approves an access request (Asked), record which one.
	if grant.Asked {
		next = edit.Approve(old, next, grant.request.at)
	}
	return next
}

// Every grant has a role and an expiry, so a client that wants to change something else repeats the member's present
// role and expiry. The next two methods recognize such a repetition. A membership that ends with a group or with
// another room then still does so.

// onlyLimitsGroupMemberTopics reports whether g repeats the role that old has from a single sign-on group, only to set
// the topics.
func (g grantCommand) onlyLimitsGroupMemberTopics(old record.Membership) bool {
	return transition.IsByGroup(old) && g.specifiesTopics() && g.ExpiresAt == nil && g.Role == old.PermanentRole()
}

// repeatsExpiry reports whether g keeps old's expiry without raising the role, and doesn't approve an access request.
func (g grantCommand) repeatsExpiry(old record.Membership) bool {
	return !g.Asked && sameTime(g.ExpiresAt, old.ExpiresAt) && g.Role.Rank() <= old.Role.Rank()
}

// keepsExistingRole reports whether a member keeps the role in old, instead of getting the temporary role that g
// grants. There are two such cases:
//
//   - Their permanent role is at least as high.
//   - g approves an access request (g.Asked), and their temporary role is at least as high and lasts longer.
//
// The second case is limited to requests, because asking for an hour shouldn't cut short a role that lasts a day. An
// owner who grants an hour directly does mean to change the expiry.
func (g grantCommand) keepsExistingRole(old record.Membership) bool {
	if old.PermanentRole().Rank() >= g.Role.Rank() {
		return true
	}

	// A role that depends on membership of another room (Through) could end at any time, so it doesn't count as lasting
	// longer.
	lastsLonger := old.Through == "" && old.ExpiresAt != nil && old.ExpiresAt.After(*g.ExpiresAt)
	return g.Asked && lastsLonger && old.Role.Rank() >= g.Role.Rank()
}

// checkMayGrantIncrease enforces that nobody gives more access than they have. If the membership next gives more than
// old, it returns an error unless grant's caller may give the difference.
func checkMayGrantIncrease(state access.State, grant grantCommand, old, next record.Membership) error {
	increase := transition.Compare(old, next) // a flag for each way in which next gives more

	// trustedRoom is set if an access request is approved automatically. The caller is then the requester, and the
	// temporary role was authorized by whoever turned on automatic approval. So check only the other increases.
	if grant.request.trustedRoom != "" {
		increase.TemporaryRole = false
	}

	if increase == (transition.Widening{}) {
		return nil
	}

	// The caller's own access must last until the increase expires. Two increases get a stricter check, because the
	// caller could use them as a back door after losing their own access: the owner role, and a membership that no
	// longer ends when the user leaves a single sign-on group.
	return mayGrantUntil(state, grant, increase.Until(next), increase.LeavesGroup || next.Role == bus.Owner /* givesControl */)
}

// mayGrantUntil returns an error if g's caller may not give access to g's room until the given time (nil means
// permanently). givesControl marks access with which the caller could get back in after losing their own, such as the
// owner role.
func mayGrantUntil(state access.State, g grantCommand, until *time.Time, givesControl bool) error {
	recipient, _, _ := state.User(g.user)
	return access.MayDelegate(state, g.caller.Name, access.Delegation{Room: g.room, To: recipient, Until: until, Control: givesControl})
}

// takesResponsibility reports whether the caller of grant should replace the recorded grantor of an existing
// membership. That is so if they grant the whole membership again, and are entitled to. old and next are the membership
// before and after the grant.
//
// This gives owners a way to vouch for a member. Suppose that a temporary owner once added a permanent member, which is
// now reported as a violation. A permanent owner repeats the grant and becomes the grantor, and the report goes away.
func takesResponsibility(state access.State, grant grantCommand, old, next record.Membership) bool {
	// This doesn't apply to new members, to memberships from a single sign-on group, or to the caller's own membership.
	if old.Status != bus.Present || transition.IsByGroup(old) || grant.caller.Name == grant.user.NKey() {
		return false
	}

	// A grant with Afterwards also sets the permanent role, so the caller must be entitled to give permanent access.
	if grant.Afterwards != "" {
		return mayGrantUntil(state, grant, nil /* no end */, grant.Role == bus.Owner /* givesControl */) == nil
	}

	// The caller doesn't take over if the grant leaves the role as it is: a temporary grant that the existing role already
	// covers, or one that only sets topics.
	isCovered := grant.ExpiresAt != nil && grant.keepsExistingRole(old)
	onlySetsTopics := grant.specifiesTopics() && next.Role == old.Role && sameTime(next.ExpiresAt, old.ExpiresAt)
	if isCovered || onlySetsTopics {
		return false
	}

	// Afterwards is the permanent role that the member returns to when a temporary one expires. If there is one, this
	// grant gives only the temporary part, and so can't vouch for the whole.
	return next.Afterwards == "" && mayGrantUntil(state, grant, grant.ExpiresAt, grant.Role == bus.Owner /* givesControl */) == nil
}

// isSameInvitation reports whether old is a valid invitation to the membership that next describes.
func isSameInvitation(state access.State, old, next record.Membership) bool {
	checked, _ := state.Invitation(old)
	return checked.Status == bus.Invited && hasSamePermissions(old, next) && bytes.Equal(old.Admission, next.Admission)
}

func hasSamePermissions(a, b record.Membership) bool {
	return a.Role == b.Role && sameTime(a.ExpiresAt, b.ExpiresAt) && a.Afterwards == b.Afterwards && a.Topics.Equal(b.Topics)
}
