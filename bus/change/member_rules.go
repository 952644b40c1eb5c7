package change

import (
	"bytes"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
)

// This file decides what a bus.MemberGrant does, as pure functions: which transitions it names, and whether the caller may
// make them. members.go stores the result.

// grantCommand is one caller's grant for one user in one room.
type grantCommand struct {
	bus.MemberGrant
	caller  Caller
	room    bus.RoomID
	user    bus.UserKey
	request approvedRequest // zero unless Asked
}

// approvedRequest is the access request that a grant approves.
type approvedRequest struct {
	at      time.Time
	through bus.RoomID // the room whose members are approved automatically; empty if an owner approves
}

func (g grantCommand) namesTopics() bool { return g.Topics != nil || g.AllTopics }

// decideGrant returns the membership or invitation that g leads to. isRepeated is true if the user has this invitation
// already, so that nothing needs to be written. Room and user must be active.
func decideGrant(state access.State, g grantCommand) (next bus.Membership, isRepeated bool, err error) {
	by, needsConsent := callerNeedingConsent(state, g.caller, g.user)
	needsConsent = needsConsent && !g.Asked // the request is the consent
	old := transition.Current(state, g.room, g.user)
	user, _, _ := state.User(g.user)
	onlyInvites := needsConsent && !state.Person(by).CoveredBy(user.Consent, g.room)
	next = applyGrant(state, g, old, onlyInvites)

	if err := checkGrantedTopics(state, g, old, next); err != nil {
		return next, false, err
	}
	if err := checkWidening(state, g, old, next); err != nil {
		return next, false, err
	}
	if takesResponsibility(state, g, old, next) {
		next = changeBy(g.caller, state).Adopt(next)
	}
	next.Adds = recentAdds(old.Adds, state.Now)
	raisesRole := old.Status != bus.Present || next.Role.Rank() > old.Role.Rank()
	if needsConsent && raisesRole {
		if isSameInvitation(state, old, next) {
			return old, true, nil
		}
		if err := checkAddRateLimit(state, by, g.user); err != nil {
			return next, false, err
		}
		next.Adds = append(next.Adds, bus.MemberAdd{By: by, At: *timestampOf(state)})
	}
	if old.Status != bus.Present && next.Status == bus.Present {
		err = checkRoomLimit(state, g.user)
	}
	return next, false, err
}

func changeBy(c Caller, state access.State) transition.Change {
	return transition.New(c.Name, state.Now, state.Level)
}

// applyGrant makes the transitions that g names. If onlyInvites is true, a user who is not in the room gets an invitation.
func applyGrant(state access.State, g grantCommand, old bus.Membership, onlyInvites bool) bus.Membership {
	c := changeBy(g.caller, state)
	m := old
	if g.namesTopics() {
		m = c.SetTopics(m, g.Topics)
	}
	switch {
	case old.Status != bus.Present && onlyInvites:
		inviter, _ := bus.ParseUserKey(g.caller.Name) // only users need consent
		m = c.Invite(m, g.Role, g.ExpiresAt, access.GrantTimestamp(state, inviter, g.room))
		m.Admission = g.Admission
	case old.Status != bus.Present:
		m = c.DependOn(c.Add(m, g.Role, g.ExpiresAt), g.request.through)
		m.Admission = g.Admission
	case g.limitsGroupMember(old):
		m = c.SetPermanentRole(m, g.Role)
	case g.ExpiresAt == nil && transition.IsByGroup(old):
		m = c.Adopt(c.SetPermanentRole(m, g.Role))
	case g.ExpiresAt == nil:
		m = c.SetPermanentRole(m, g.Role)
	case g.isCoveredBy(old): // a temporary grant never reduces a role that outlasts it
	case g.restatesTerm(old):
		m = c.SetRole(m, g.Role)
	default:
		m = c.DependOn(c.SetTemporaryRole(m, g.Role, *g.ExpiresAt), g.request.through)
	}
	if g.Asked {
		m = c.Approve(old, m, g.request.at)
	}
	return m
}

// Every grant has a role and an expiry, so a client that wants to change something else repeats the member's present role
// and expiry. limitsGroupMember and restatesTerm recognize such a repetition. A membership that ends with a group or with
// another room then still does so.

func (g grantCommand) limitsGroupMember(old bus.Membership) bool {
	return transition.IsByGroup(old) && g.namesTopics() && g.ExpiresAt == nil && g.Role == old.PermanentRole()
}

func (g grantCommand) restatesTerm(old bus.Membership) bool {
	return !g.Asked && sameTime(g.ExpiresAt, old.ExpiresAt) && g.Role.Rank() <= old.Role.Rank()
}

// isCoveredBy reports whether the present member old keeps their role in spite of g, a temporary grant. A temporary role
// that outlasts g is kept only if g approves an access request, because any other grant is meant to change the expiry.
func (g grantCommand) isCoveredBy(old bus.Membership) bool {
	if old.PermanentRole().Rank() >= g.Role.Rank() {
		return true
	}
	lastsLonger := old.Through == "" && old.ExpiresAt != nil && old.ExpiresAt.After(*g.ExpiresAt)
	return g.Asked && lastsLonger && old.Role.Rank() >= g.Role.Rank()
}

// checkWidening returns an error if next gives more than old, and the caller may not grant that.
func checkWidening(state access.State, g grantCommand, old, next bus.Membership) error {
	gain := transition.Compare(old, next)
	if g.request.through != "" { // an automatic approval: whoever set grant_to has allowed the temporary role, and nothing else
		gain.TemporaryRole = false
	}
	if gain == (transition.Widening{}) {
		return nil
	}
	return mayGrantUntil(state, g, gain.Until(next), gain.LeavesGroup || next.Role == bus.Owner)
}

func mayGrantUntil(state access.State, g grantCommand, until *time.Time, givesControl bool) error {
	to, _, _ := state.User(g.user)
	return access.MayDelegate(state, g.caller.Name, access.Delegation{Room: g.room, To: to, Until: until, Control: givesControl})
}

// takesResponsibility reports whether the caller has granted the whole of an existing membership again, and was entitled to.
// That is how an owner confirms a grant that access.Violations reports.
func takesResponsibility(state access.State, g grantCommand, old, next bus.Membership) bool {
	if old.Status != bus.Present || transition.IsByGroup(old) || g.caller.Name == g.user.NKey() {
		return false
	}
	isCovered := g.ExpiresAt != nil && g.isCoveredBy(old)
	onlySetsTopics := g.namesTopics() && next.Role == old.Role && sameTime(next.ExpiresAt, old.ExpiresAt)
	if isCovered || onlySetsTopics {
		return false
	}
	return next.Afterwards == "" && mayGrantUntil(state, g, g.ExpiresAt, g.Role == bus.Owner) == nil
}

// isSameInvitation reports whether old is a valid invitation to the membership that next describes.
func isSameInvitation(state access.State, old, next bus.Membership) bool {
	checked, _ := state.Invitation(old)
	return checked.Status == bus.Invited && hasSameRights(old, next) && bytes.Equal(old.Admission, next.Admission)
}

func hasSameRights(a, b bus.Membership) bool {
	return a.Role == b.Role && sameTime(a.ExpiresAt, b.ExpiresAt) && a.Topics.Equal(b.Topics)
}
