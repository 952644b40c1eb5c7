package access

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// RoleOf returns u's current role, which comes from their record or else from a single sign-on group. In the second
// case, group is that group's name. The only role that a group can give is auditor. It is never stored, so the user
// loses it when they leave the group, or when the group no longer gives the role.
func (s State) RoleOf(u record.User) (role bus.Role, group string) {
	if u.Role != bus.Member || !u.Kind().UsesSSO() {
		return u.Role, ""
	}

	sso, _ := SSO(s)
	if !u.Account.BelongsTo(sso.SSOSettings) { // u.Account, the user's sign-on identity, is from another provider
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
