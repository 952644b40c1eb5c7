package access

import (
	"slices"

	"unibus.internal/bus"
)

// RoleOf returns the role that u has now: the one in their record, or else the one that a single sign-on group gives them. group
// names that group. A role from a group is never stored, so it ends with the group or its setting.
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
