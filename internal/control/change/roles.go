package change

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// checkRoleNotOverriddenByGroup rejects a patch p that makes u a member, if a single sign-on group would keep them an
// auditor.
func checkRoleNotOverriddenByGroup(state access.State, u record.User, p bus.UserPatch) error {
	setsMemberWithSSO := p.Role != nil && *p.Role == bus.Member && !p.NoAccount
	if _, group := state.RoleOf(u); group != "" && setsMemberWithSSO {
		return bus.E(bus.Conflict, "%s is an auditor through the single sign-on group %q", u.Handle, group).
			WithHint("remove the user from that group at the identity provider, or remove the group from sso.auditors in the access file")
	}
	return nil
}
