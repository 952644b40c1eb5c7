package cmdutil

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// This file prints what a change does to a user. All of it goes to stderr, because stdout is frozen for scripts.

func PrintNotes(a *App, c bus.Consequences) {
	for _, note := range consequence.Describe(c) {
		a.Infof("%s", note)
	}
}

// PrintConsequences prints what a change has done. With --json it prints nothing, because the JSON of the change has it.
func PrintConsequences(a *App, change bus.Change) {
	if a.JSON {
		return
	}
	var c bus.Consequences
	if change.Consequences != nil {
		c = *change.Consequences
	}
	c.Left.Tokens = change.Tokens // older nodes send the tokens, but no Consequences
	// Leave out the hooks that PrintExposedHooks and printAccessLossImpact print on stdout.
	isPrinted := func(h bus.HookInfo) bool {
		return slices.ContainsFunc(change.Hooks, func(other bus.HookInfo) bool { return other.SignPub == h.SignPub })
	}
	for _, hooks := range []*[]bus.HookInfo{&c.Ended.Hooks, &c.Expiring.Hooks, &c.Left.Hooks} {
		*hooks = slices.DeleteFunc(slices.Clone(*hooks), isPrinted)
	}
	if change.Remains != nil && len(change.Remains.Invites) > 0 {
		c.Ended.Invites = nil
	}
	PrintNotes(a, c)
}

// printAccessLossImpact prints the invites, invitations, auto-approvals and ownerless rooms that are affected when a user
// loses access or a role. With --json it prints nothing, because the JSON output of the change includes them.
func printAccessLossImpact(a *App, c bus.Change) {
	if a.JSON || c.Remains == nil {
		return
	}
	for _, i := range c.Remains.Invites {
		next := "unibusctl invite create makes another one"
		if i.Reusable != nil { // a new invite could not rebuild this invite's hosts
			next = bus.Command("unibusctl invite renew %s", i.ID)
		}
		_ = a.PrintWrapped("their invite %s for %s is %s: %s", i.ID, DescribeInvite(i), LabelForOutput(a, "dead", "invalidated"), next)
	}
	for _, i := range c.Remains.Invitations {
		_ = a.PrintWrapped("their invitation of %s to room %s is void: %s", i.Handle, i.Room,
			bus.Command("unibusctl room add %s %s --role %s", i.Room, i.Handle, i.Role))
	}
	for _, g := range c.Remains.GrantTo {
		a.Infof("WARNING: room %s no longer approves access requests from members of %s automatically. To turn that back on: %s", g.Room, g.GrantTo,
			bus.Command("unibusctl room set %s --grant-to %s", g.Room, g.GrantTo))
	}
	for _, id := range c.Remains.Rooms {
		_ = a.PrintWrapped("WARNING: room %s has no owner left who stays: %s", id,
			bus.Command("unibusctl room add %s USER --role owner", id))
	}
}
