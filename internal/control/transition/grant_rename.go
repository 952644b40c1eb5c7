package transition

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// CheckRename returns an error if renaming a single sign-on user would give them more access in an application account.
// old and renamed are the user's record before and after, each with the grants that the groups give to that username.
//
// For example, a group allows "users.{handle}.>", and an admin has denied bob "users.bob.admin". After a rename to rob,
// the group's subjects follow the new name but the admin's rule doesn't, so "users.rob.admin" is allowed.
func (c Change) CheckRename(old, renamed record.User) error {
	if !renamed.Kind().UsesSSO() {
		return nil
	}

	const hint = "unibusctl account revoke %s %s; after the rename: unibusctl account grant %s %s --follow-groups, and set any limits again"

	// Reject any gain in the user's current or scheduled access. The empty requestScope says that no gain was asked
	// for.
	for _, g := range renamed.AccountGrants() {
		if gain := findUnrequestedGain(old, renamed, g.Account, c.At, requestScope{}); gain != nil {
			return bus.E(bus.Conflict, "the permissions of %s in account %s depend on the handle (username): a rename would let them %s",
				old.Handle, g.Account, gain.what).WithHint(hint, g.Account, old.Handle, g.Account, renamed.Handle)
		}
	}
	// An admin's limit on what groups give may have no effect yet, because the user joins the group only later. That
	// happens during a sign-in, which can't be rejected. So reject the rename now if any limit denies a subject with
	// the old username.
	containsUsername := func(pattern string) bool {
		// Split the pattern into tokens, at dots and at the space before a queue group.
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
