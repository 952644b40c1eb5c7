package cmdutil

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
)

// This file prints what a change does to a user.

// PrintNotes prints the consequences of a change for a user, such as credentials that stop working.
func PrintNotes(a *App, c bus.Consequences) {
	for _, note := range consequence.Describe(c) {
		a.Infof("%s", note)
	}
}

// PrintConsequences prints notes on the side effects of a change, such as credentials that end with it, or that the
// user still knows. It leaves out what other parts of the command's output show already. With --json it prints nothing,
// because the JSON output of the change includes them.
func PrintConsequences(a *App, change bus.Change) {
	if a.JSON {
		return
	}

	var consequences bus.Consequences
	if change.Consequences != nil {
		consequences = *change.Consequences
	}

	// The webhooks in change.Hooks are printed separately, so remove them from all three lists. SignPub is the key that
	// identifies a webhook.
	isPrinted := func(h bus.HookInfo) bool {
		return slices.ContainsFunc(change.Hooks, func(other bus.HookInfo) bool { return other.SignPub == h.SignPub })
	}
	for _, hooks := range []*[]bus.HookInfo{&consequences.Ended.Hooks, &consequences.Expiring.Hooks, &consequences.Left.Hooks} {
		*hooks = slices.DeleteFunc(slices.Clone(*hooks), isPrinted)
	}

	// Likewise, if change.Remains (what the user leaves behind) lists their invalidated invites, those are printed
	// separately.
	if change.Remains != nil && len(change.Remains.Invites) > 0 {
		consequences.Ended.Invites = nil
	}

	PrintNotes(a, consequences)
}

// printAccessLossImpact prints the invites, invitations, auto-approvals and ownerless rooms that are affected when a user
// loses access or a role. With --json it prints nothing, because the JSON output of the change includes them.
func printAccessLossImpact(a *App, change bus.Change) {
	if a.JSON || change.Remains == nil { // Remains lists what is affected
		return
	}

	// Invites let new users join the cluster.
	for _, invite := range change.Remains.Invites {
		next := "unibusctl invite create makes another one"
		if invite.Reusable != nil { // a new invite couldn't be used to rebuild the hosts that joined with this one
			next = bus.Command("unibusctl invite renew %s", invite.ID)
		}
		_ = a.PrintWrapped("their invite %s for %s is invalidated: %s", invite.ID, DescribeInvite(invite), next)
	}

	// Invitations offer an existing user membership in a room.
	for _, invitation := range change.Remains.Invitations {
		_ = a.PrintWrapped("their invitation of %s to room %s is void: %s", invitation.Handle, invitation.Room,
			bus.Command("unibusctl room add %s %s %s", invitation.Room, invitation.Handle,
				MemberFlags(invitation.Role, invitation.ExpiresAt, nil /* topics: the user keeps their limits */)))
	}

	for _, approval := range change.Remains.GrantTo {
		a.Infof("WARNING: room %s no longer approves access requests from members of %s automatically. To turn that back on: %s", approval.Room, approval.GrantTo,
			bus.Command("unibusctl room set %s --grant-to %s", approval.Room, approval.GrantTo))
	}

	for _, room := range change.Remains.Rooms {
		_ = a.PrintWrapped("WARNING: room %s has no owner left who stays: %s", room,
			bus.Command("unibusctl room add %s USER --role owner", room))
	}
}
