package api

import "unibus.internal/bus"

// This file adapts responses to clients that do not know the role auditor. Such clients see the role member, so that their
// access files and plans leave an auditor alone. The separate field auditor still shows the true role.

// visibleUser adapts a user's role to the caller's client.
func (c *caller) visibleUser(u bus.UserInfo) bus.UserInfo {
	if u.Role == bus.Auditor && !c.knowsAuditors {
		u.Role = bus.Member
		u.IsAuditor = true
	}
	return u
}

// visibleInviteRole adapts the role of an invite to the caller's client.
func (c *caller) visibleInviteRole(i bus.InviteInfo) bus.InviteInfo {
	if i.Role == bus.Auditor && !c.knowsAuditors {
		i.Role = bus.Member
		i.IsAuditor = true
	}
	return i
}
