package api

import "unibus.internal/bus"

// This file adapts responses for older clients that don't know the auditor role. Such clients see an auditor as a
// member, so that their access files and plans leave the auditor alone. The separate IsAuditor field still shows the
// true role.

// visibleUser returns u with an auditor shown as a member, if the caller's client is too old to know that role.
func (c *caller) visibleUser(u bus.UserInfo) bus.UserInfo {
	if u.Role == bus.Auditor && !c.knowsAuditors {
		u.Role = bus.Member
		u.IsAuditor = true
	}
	return u
}

// visibleInviteRole returns i with the auditor role shown as member, if the caller's client is too old to know that
// role.
func (c *caller) visibleInviteRole(i bus.InviteInfo) bus.InviteInfo {
	if i.Role == bus.Auditor && !c.knowsAuditors {
		i.Role = bus.Member
		i.IsAuditor = true
	}
	return i
}
