package accessplan

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// This file works out the requests that turn one membership into another. It knows nothing about plans.

// activeMembership is a membership that is in effect, as opposed to an invitation or an entry in a file.
type activeMembership struct {
	accessfile.Membership
	isByGroup bool // a single sign-on group gives the membership
}

func activeMembershipOf(m bus.MemberInfo) activeMembership {
	s := activeMembership{accessfile.MembershipOf(m), m.ByGroup}
	s.Through = m.Through
	return s
}

// PermanentRole returns the role that stays once a temporary role has expired. Unlike membership.PermanentRole, it also
// does so if through is set: an entry in a file has either through or afterwards, but an active membership can have
// both.
func (m activeMembership) permanentRole() bus.RoomRole {
	if m.Until != nil {
		return m.Afterwards
	}
	return m.Role
}

// topicsFor returns topics without the publish patterns if role may not publish.
func topicsFor(role bus.RoomRole, topics *bus.TopicPermissions) *bus.TopicPermissions {
	if topics == nil || role.MayPublish() {
		return topics
	}
	return &bus.TopicPermissions{Subscribe: topics.Subscribe}
}

// withGroupRole predicts how m, a membership that comes from single sign-on groups, changes when the groups give
// groupRole instead. groupRole is empty if they no longer give the room.
func (m activeMembership) withGroupRole(groupRole bus.RoomRole) activeMembership {
	// An owner cannot be limited to topics, so a member with such limits becomes only a writer.
	role := groupRole
	hasTopicLimits := m.Topics != nil
	if hasTopicLimits && groupRole == bus.Owner {
		role = bus.Writer
	}

	hasHigherTemporaryRole := m.Until != nil && m.Role.Rank() > role.Rank()
	if hasHigherTemporaryRole {
		m.Afterwards = role // takes effect when the temporary role expires
		return m
	}
	return activeMembership{
		Membership: accessfile.Membership{Role: role, Topics: topicsFor(role, m.Topics)},
		isByGroup:  true,
	}
}

// memberChange is the difference between a user's membership in a room and the one that they should have.
type memberChange struct {
	current activeMembership // a user who isn't a member has no role, but may have the topics of an earlier membership
	want    accessfile.Membership

	// keepsGroup is true if a membership that comes from single sign-on groups should still depend on them after the
	// change. The permanent role in want is then the groups' role.
	keepsGroup bool
	// endsPromotion is true if a temporary role must end, even though want has the same permanent role.
	endsPromotion bool
	// isInvitedTemporarily is true if the user hasn't accepted an invitation to a temporary role yet.
	isInvitedTemporarily bool
}

func (c memberChange) changesTopics() bool {
	return c.want.SpecifiesTopics() && !c.want.Topics.Equal(c.current.Topics)
}

func (c memberChange) leavesGroup() bool { return c.current.isByGroup && !c.keepsGroup }

// requests returns the requests that make the change, in order. It returns none if there is no difference.
//
// An ordinary request sets either the permanent role or a temporary one on top of it, and a request with Replace sets
// both at once. Nodes of earlier releases accept only ordinary requests, so Replace is used only if those can't make
// the change, or would briefly disconnect the member. If hasOlderNodes is true, such a disconnect is accepted.
func (c memberChange) requests(hasOlderNodes bool) []bus.MemberGrant {
	want, current := c.want, c.current
	permanentRole := want.PermanentRole()

	hasUnwantedPromotion := c.endsPromotion && current.Until != nil && want.Until == nil
	setsPermanentRole := permanentRole != "" &&
		(permanentRole != current.permanentRole() || c.changesTopics() || c.leavesGroup() || hasUnwantedPromotion)

	// An ordinary request can't remove a permanent role. Nor can it detach a membership from the groups while it keeps
	// their role and changes the topics.
	dropsPermanentRole := permanentRole == "" && (current.permanentRole() != "" || c.leavesGroup())
	wouldStayInGroup := c.leavesGroup() && permanentRole == current.permanentRole() && c.changesTopics()

	// Setting the permanent role ends the temporary one, until the next request restores it.
	wouldInterrupt := setsPermanentRole && want.Until != nil && current.Role.Rank() > permanentRole.Rank() && !c.keepsGroup

	if dropsPermanentRole || wouldStayInGroup || (wouldInterrupt && !hasOlderNodes) {
		request := c.newRequest(want.Role, want.Until)
		request.Replace = true
		request.Afterwards = want.Afterwards
		return []bus.MemberGrant{request}
	}

	var requests []bus.MemberGrant
	if setsPermanentRole {
		requests = append(requests, c.newPermanentRequest())
	}
	hasTemporaryRole := current.Role == want.Role && accessfile.IsSameTime(current.Until, want.Until) && !c.changesTopics()
	if want.Until != nil && (setsPermanentRole || !hasTemporaryRole) {
		requests = append(requests, c.newRequest(want.Role, want.Until))
	}
	return requests
}

// newRequest returns a request for a role until the given time, or permanently if until is nil.
func (c memberChange) newRequest(role bus.RoomRole, until *time.Time) bus.MemberGrant {
	// Send "all topics" if the user has limits. Also send it for a new member, who may have limits from a former key
	// that the planner can't see.
	mayLiftLimits := c.changesTopics() || c.current.Role == ""
	return bus.MemberGrant{Role: role, ExpiresAt: until, Topics: c.want.Topics, AllTopics: c.want.AllTopics && mayLiftLimits}
}

// newPermanentRequest returns the ordinary request for the wanted permanent role. If such a request repeats the role
// from a member's groups, the membership stays with the groups only if the request also has topics.
func (c memberChange) newPermanentRequest() bus.MemberGrant {
	request := c.newRequest(c.want.PermanentRole(), nil /* until */)
	switch {
	case c.changesTopics(): // the request needs its topics
	case c.keepsGroup:
		request.Topics = c.current.Topics
		request.AllTopics = c.current.Topics == nil
	case c.leavesGroup():
		request.Topics = nil
	}
	return request
}

// onTopOf combines m with groupRole, the role that the member's single sign-on groups give, which may be empty. A
// temporary role is followed by groupRole, or adds nothing if it is the same. ok is false if m has a different
// permanent role or a lower temporary one, because the membership then can't depend on the groups.
func onTopOf(m accessfile.Membership, groupRole bus.RoomRole) (_ accessfile.Membership, ok bool) {
	switch {
	case m.PermanentRole() != "":
		return m, m.PermanentRole() == groupRole
	case m.Role == groupRole:
		m.Until = nil
	case m.Role.Rank() > groupRole.Rank():
		m.Afterwards = groupRole
	default:
		return m, false
	}
	return m, true
}

// after returns the membership that request is meant to turn m into, which decides when its step runs. request must be
// one from memberChange.requests.
func (m activeMembership) after(request bus.MemberGrant) activeMembership {
	next := activeMembership{accessfile.Membership{Role: request.Role, Until: request.ExpiresAt, Topics: m.Topics}, m.isByGroup}
	setsTopics := request.Topics != nil || request.AllTopics
	if setsTopics {
		next.Topics = request.Topics
	}

	switch {
	case request.Replace:
		next.Afterwards = request.Afterwards
		next.isByGroup = false
	case request.ExpiresAt != nil:
		next.Afterwards = m.permanentRole()
	case !setsTopics || request.Role != m.permanentRole(): // see newPermanentRequest
		next.isByGroup = false
	}

	if permanentRole := next.permanentRole(); permanentRole != "" {
		next.Topics = topicsFor(permanentRole, next.Topics)
	}
	return next
}

// covers reports whether m has at least this role, and keeps it at least up to until. A nil until means permanently.
func (m activeMembership) covers(role bus.RoomRole, until *time.Time) bool {
	hasForLongEnough := m.Role.Rank() >= role.Rank() && !accessfile.ExpiresBefore(m.Until, until)
	return hasForLongEnough || m.permanentRole().Rank() >= role.Rank()
}
