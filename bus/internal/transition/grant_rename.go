package transition

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// CheckRename returns an error if a new handle gives a user something in an application account, because a rename names no rights.
// renamed must have the grants that their groups give to that handle. A user's own grant keeps its subjects and its inbox.
func (c Change) CheckRename(old, renamed bus.User) error {
	if !renamed.Kind().UsesSSO() {
		return nil
	}
	const hint = "unibusctl account revoke %s %s; after the rename: unibusctl account grant %s %s --follow-groups, and set any limits again"
	for _, g := range renamed.AccountGrants() {
		if gain := findUnnamedGain(old, renamed, g.Account, c.At, mandate{}); gain != nil {
			return bus.E(bus.Conflict, "the permissions of %s in account %s depend on the handle (username): a rename would let them %s",
				old.Handle, g.Account, gain.what).WithHint(hint, g.Account, old.Handle, g.Account, renamed.Handle)
		}
	}
	// Limits also hold for groups that the user joins later, and no sign-in is refused.
	hasHandle := func(pattern string) bool {
		return slices.Contains(strings.Fields(strings.ReplaceAll(pattern, ".", " ")), string(old.Handle))
	}
	for _, l := range old.GroupLimits(c.At) {
		if l.Rights != nil && slices.ContainsFunc(slices.Concat(l.Rights.Publish.Deny, l.Rights.Subscribe.Deny), hasHandle) {
			return bus.E(bus.Conflict, "the restrictions on %s in account %s depend on the handle (username): a rename would lift them",
				old.Handle, l.Account).
				WithHint(hint, l.Account, old.Handle, l.Account, renamed.Handle)
		}
	}
	return nil
}
