package change

import (
	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// checkRoleLevel returns an error if the cluster's storage format level is too old for this role. An older service
// would deny all access to a user who has it.
func checkRoleLevel(state access.State, role bus.Role) error {
	if role != bus.Auditor {
		return nil
	}
	return requireLevel(state, stream.Level9, "auditors need")
}

// checkRoleNotOverriddenByGroup rejects a patch p that makes u a member, if a single sign-on group would keep them an
// auditor.
func checkRoleNotOverriddenByGroup(state access.State, u bus.User, p bus.UserPatch) error {
	setsMemberWithSSO := p.Role != nil && *p.Role == bus.Member && !p.NoAccount
	if _, group := state.RoleOf(u); group != "" && setsMemberWithSSO {
		return bus.E(bus.Conflict, "%s is an auditor through the single sign-on group %q", u.Handle, group).
			WithHint("remove the user from that group at the identity provider, or remove the group from sso.auditors in the access file")
	}
	return nil
}
