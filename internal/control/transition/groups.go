package transition

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// IsByGroup reports whether m is a present membership whose permanent role follows the user's single sign-on groups.
func IsByGroup(m record.Membership) bool { return m.Status == bus.Present && m.AddedBy == bus.SSOActor }

// FollowGroups brings the room membership m in line with the user's single sign-on groups. role is what the groups
// grant, or empty if they grant nothing. Manual decisions take precedence over the groups. isChanged is false if m
// stays as it is. c.By must be bus.SSOActor.
func (c Change) FollowGroups(m record.Membership, role bus.RoomRole) (next record.Membership, isChanged bool) {
	if m.Topics != nil && role == bus.Owner { // an owner can't be limited to topics, and a group never lifts limits
		role = bus.Writer
	}

	// The user isn't a member, so add them if the groups grant a role.
	if m.Status != bus.Present {
		if role == "" || m.RemovedBy != "" { // only a manual removal records who did it
			return m, false
		}
		return c.Add(m, role, nil), true
	}

	// The user is a member. Groups control only the permanent role, and only if a group added the member.
	switch {
	case !IsByGroup(m), m.PermanentRole() == role: // added manually, or already has the role
		return m, false
	// Someone has given the member a higher role for a while, on top of the group's. Keep it, and change only the role
	// that the member returns to.
	case m.ExpiresAt != nil && m.Role.Rank() > role.Rank():
		m.Afterwards = role
		return m, true
	case role == "": // the groups no longer grant any role
		return c.markRemoved(m), true
	}
	return c.SetPermanentRole(m, role), true
}
