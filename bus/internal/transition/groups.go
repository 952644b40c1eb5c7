package transition

import (
	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// LimitedGroupLevel is the first storage format level at which a membership from a single sign-on group can be limited
// to topics. A service of level 8 would drop the limits when the user rejoins the group, or give the member a role that
// can't have them.
const LimitedGroupLevel = stream.Level9

// IsByGroup reports whether m is a present membership whose permanent role follows the user's single sign-on groups.
func IsByGroup(m bus.Membership) bool { return m.Status == bus.Present && m.AddedBy == bus.SSOActor }

// FollowGroups updates the room membership m to role, which is what the user's single sign-on groups grant, or empty if
// they grant nothing. c.By must be bus.SSOActor. isChanged is false if m already matches, or was decided manually.
func (c Change) FollowGroups(m bus.Membership, role bus.RoomRole) (next bus.Membership, isChanged bool) {
	isLimited := m.Topics != nil
	if isLimited && role == bus.Owner { // an owner can't be limited to topics, and a group never lifts limits
		role = bus.Writer
	}

	// The user isn't a member. Add them, unless they were removed manually, or have topic limits that the cluster's
	// storage format level can't keep for a group's member.
	if m.Status != bus.Present {
		cannotKeepLimits := isLimited && c.Level < LimitedGroupLevel
		if role == "" || m.RemovedBy != "" || cannotKeepLimits {
			return m, false
		}
		return c.Add(m, role, nil), true
	}

	switch {
	case !IsByGroup(m), m.PermanentRole() == role: // a manual membership, or nothing to change
		return m, false
	case m.ExpiresAt != nil && m.Role.Rank() > role.Rank(): // a manually granted temporary role stays, so change only the role that follows it
		m.Afterwards = role
		return m, true
	case role == "":
		return c.markRemoved(m), true
	}
	return c.SetPermanentRole(m, role), true
}
