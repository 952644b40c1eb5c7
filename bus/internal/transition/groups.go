package transition

import (
	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// LimitedGroupLevel is the first level at which a membership from a single sign-on group can be limited to topics. A service
// of level 8 would drop the limits when the group returns, or give the member a role that cannot have them.
const LimitedGroupLevel = stream.Level9

// IsByGroup reports whether m is a present membership whose permanent role follows the user's single sign-on groups.
func IsByGroup(m bus.Membership) bool { return m.Status == bus.Present && m.AddedBy == bus.SSOActor }

// FollowGroups gives a user role, which is what their groups grant, or empty if those grant nothing. c.By must be
// bus.SSOActor. isChanged is false if m is right already, or was decided by hand.
func (c Change) FollowGroups(m bus.Membership, role bus.RoomRole) (next bus.Membership, isChanged bool) {
	isLimited := m.Topics != nil
	if isLimited && role == bus.Owner { // an owner cannot be limited, and a group lifts no limits
		role = bus.Writer
	}
	if m.Status != bus.Present {
		cannotKeepLimits := isLimited && c.Level < LimitedGroupLevel
		if role == "" || m.RemovedBy != "" || cannotKeepLimits {
			return m, false
		}
		return c.Add(m, role, nil), true
	}
	switch {
	case !IsByGroup(m), m.PermanentRole() == role:
		return m, false
	case m.ExpiresAt != nil && m.Role.Rank() > role.Rank(): // a temporary role that was granted by hand stays
		m.Afterwards = role
		return m, true
	case role == "":
		return c.end(m), true
	}
	return c.SetPermanentRole(m, role), true
}
