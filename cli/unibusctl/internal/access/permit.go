package access

import (
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// This file finds the steps that the cluster would not let the caller perform, so that apply does not stop halfway.

const askPermanentAdmin = "ask another admin, whose access doesn't expire, to apply the file"

// permissionChecker checks one step against the permissions that the caller has when that step runs.
type permissionChecker struct {
	*planner
	caller bus.UserInfo // zero for an operator, who may do everything
}

func (p *planner) newPermissionChecker() permissionChecker {
	if _, isUser := p.existingUsers[p.Caller]; !isUser {
		return permissionChecker{planner: p}
	}
	return permissionChecker{p, p.currentSnapshot(p.Caller).User}
}

// check records whether the cluster would forbid the caller to perform step. p.caller is the caller as the earlier
// steps have left them, and p.existingUsers has the users from before the plan. before and after are the access of the
// affected user around the step. Both are zero if the step changes no user.
func (p permissionChecker) check(step *phasedStep, before, after userSnapshot) {
	var reason string
	switch {
	case p.caller.Handle == "": // an operator may do everything
	case ownRole(p.existingUsers[p.Caller]) != bus.Admin: // ownRole ignores a role from a single sign-on group
		p.blockAsForbidden("only an admin may apply a file", "without --yes, apply shows the changes")
	case p.caller.Role != bus.Admin || !p.hasAccess(p.caller):
		reason = "an earlier step ends your own rights as an admin"
	case p.caller.ExpiresAt != nil:
		// An admin whose access expires may not grant access that outlasts their own.
		reason = p.explainExcessDelegation(step, before, after)
	}

	if reason != "" && !step.isForbidden {
		step.isForbidden = true
		p.forbiddenSteps = append(p.forbiddenSteps, fmt.Sprintf("%s (%s)", step.Description, reason))
	}
}

// explainExcessDelegation returns the reason why step grants more access than the caller has, or "" if it doesn't.
// before and after are the access of the affected user around the step.
func (p permissionChecker) explainExcessDelegation(step *phasedStep, before, after userSnapshot) string {
	// A delegation describes access that the caller passes on to somebody. Collect those of the step: any that the
	// planner has recorded for it, and any that results from changing the affected user's record.
	var delegations []rules.Delegation
	if step.delegation != nil {
		delegation := *step.delegation
		if len(step.users) == 1 && !step.hasUnknownRecipient { // name the recipient, if there is exactly one and it is known
			delegation.To = recordOf(after.User)
		}
		delegations = append(delegations, delegation)
	}
	if delegation, gainsAccess := rules.UserDelegation(recordOf(before.User), recordOf(after.User), p.caller.SignPub); gainsAccess {
		delegations = append(delegations, delegation)
	}
	if len(delegations) == 0 {
		return ""
	}

	// Decide with the same function as the cluster, on a table that contains only the caller's record.
	record, err := json.Marshal(recordOf(p.caller))
	if err != nil {
		return err.Error()
	}
	table := rules.NewTable(rules.Keep{})
	table.Put(stream.Record{Key: p.caller.SignPub.Hex(), Revision: 1, Value: record})
	for _, delegation := range delegations {
		if err := rules.MayDelegate(table.At(p.Now, stream.NewestLevel), p.caller.SignPub.NKey(), delegation); err != nil {
			return err.Error()
		}
	}
	return ""
}

// recordOf returns the part of u's record on which delegation depends.
func recordOf(u bus.UserInfo) bus.User {
	return bus.User{
		V: bus.UserVersion, Key: u.SignPub, Handle: u.Handle, Role: ownRole(u), Status: u.Status, ExpiresAt: u.ExpiresAt, Account: u.Account,
	}
}

// recordDelegation records that the last step grants its user access to a room ("" for none) until the given time, or
// permanently if until is nil. The caller's permission to grant that is checked later.
func (p *planner) recordDelegation(room bus.RoomID, until *time.Time) {
	p.lastStep().delegation = &rules.Delegation{Room: room, Until: until}
}

// requireCallerAccessUntil records the access that the last step gives to recipients who aren't known yet, so that the
// caller's permission to give it for that long is checked later. No recipient's own expiry can be counted on to end the
// access.
func (p *planner) requireCallerAccessUntil(delegation rules.Delegation) {
	p.lastStep().delegation = &delegation
	p.lastStep().hasUnknownRecipient = true
}

// callerExpiry returns the fixed end of the caller's access, or nil. The cluster sets this expiry on the memberships, invites and
// hooks that the caller creates without an expiry.
func (p *planner) callerExpiry() *time.Time { return p.existingUsers[p.Caller].FixedExpiry() }

// remarkEndsWithCaller adds a remark if what the last step creates will end together with the caller's access.
func (p *planner) remarkEndsWithCaller() {
	if end := p.callerExpiry(); end != nil {
		p.addRemarks("this access ends with your own, at " + end.UTC().Format(time.RFC3339))
	}
}

func (p *planner) blockAsForbidden(why, hint string) {
	p.blockApply(bus.E(bus.Forbidden, "%s", why).WithHint("%s", bus.ShellLiteral(hint)))
}

func (p *planner) checkForbiddenSteps() {
	if len(p.forbiddenSteps) == 0 {
		return
	}
	p.blockAsForbidden("you may not make all of these changes: "+joinMistakes(p.forbiddenSteps), askPermanentAdmin)
}
