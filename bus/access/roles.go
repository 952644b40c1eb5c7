package access

import (
	"slices"

	"unibus.internal/bus"
)

// RoleOf returns the role that u has now, which comes from their record or else from a single sign-on group. group names that
// group. A role from a group is never stored, so it ends when the user leaves the group, or the group no longer gives the role.
func (s State) RoleOf(u bus.User) (role bus.Role, group string) {
	if u.Role != bus.Member || !u.Kind().UsesSSO() {
		return u.Role, ""
	}
	sso, _ := SSO(s)
	if !u.Account.BelongsTo(sso.SSOSettings) {
		return u.Role, ""
	}
	for _, g := range sso.Groups {
		if g.Role == bus.Auditor && slices.Contains(u.Account.Groups, g.Group) {
			return bus.Auditor, g.Group
		}
	}
	return u.Role, ""
}

// UserInfo is like UserInfoOf, with the role that RoleOf returns.
func (s State) UserInfo(u UserRevision) bus.UserInfo {
	info := UserInfoOf(u, s.Now)
	info.Role, info.RoleGroup = s.RoleOf(u.User)
	return info
}
