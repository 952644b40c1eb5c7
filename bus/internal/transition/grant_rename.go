package transition

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// CheckRename returns an error if a new username would give a user more access in an application account, which a
// rename must not do. That can happen because the grants of single sign-on groups may contain the username, while a
// direct grant keeps its old subjects and inbox. renamed must already have the grants that the groups give to the new
// username.
func (c Change) CheckRename(old, renamed bus.User) error {
	if !renamed.Kind().UsesSSO() {
		return nil
	}

	const hint = "unibusctl account revoke %s %s; after the rename: unibusctl account grant %s %s --follow-groups, and set any limits again"
	for _, g := range renamed.AccountGrants() {
		if gain := findUnrequestedGain(old, renamed, g.Account, c.At, requestScope{}); gain != nil {
			return bus.E(bus.Conflict, "the permissions of %s in account %s depend on the handle (username): a rename would let them %s",
				old.Handle, g.Account, gain.what).WithHint(hint, g.Account, old.Handle, g.Account, renamed.Handle)
		}
	}
	// Also reject the rename if one of the user's limits denies a subject that contains the old username. (A limit
	// restricts what the user's groups can grant.) Even if the limit has no effect yet, it would apply to a group that
	// the user joins later, and that sign-in couldn't be rejected then.
	containsUsername := func(pattern string) bool {
		return slices.Contains(strings.Fields(strings.ReplaceAll(pattern, ".", " ")), string(old.Handle))
	}
	for _, limit := range old.GroupLimits(c.At) {
		if limit.Rights != nil && slices.ContainsFunc(slices.Concat(limit.Rights.Publish.Deny, limit.Rights.Subscribe.Deny), containsUsername) {
			return bus.E(bus.Conflict, "the restrictions on %s in account %s depend on the handle (username): a rename would lift them",
				old.Handle, limit.Account).
				WithHint(hint, limit.Account, old.Handle, limit.Account, renamed.Handle)
		}
	}
	return nil
}
