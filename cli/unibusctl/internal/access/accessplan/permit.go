package accessplan

import (
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file finds the steps that the cluster would not let the caller perform, so that apply does not stop halfway.

const askPermanentAdmin = "ask another admin, whose access doesn't expire, to apply the file"

// findForbiddenSteps records the steps that the caller may not perform, with the permissions that the earlier steps
// leave them.
func (p *planner) findForbiddenSteps() {
	caller, isUser := p.existingUsers[p.Caller]
	if !isUser || len(p.steps) == 0 { // an operator may do everything
		return
	}
	if ownRole(caller) != bus.Admin { // ownRole ignores a role from a single sign-on group
		p.blockAsForbidden("only an admin may apply a file", "without --yes, apply shows the changes")
		return
	}

	for i := range p.steps {
		step := &p.steps[i]
		if reason := p.explainForbidden(caller, step); reason != "" {
			step.isForbidden = true
			p.forbiddenSteps = append(p.forbiddenSteps, fmt.Sprintf("%s (%s)", step.Description, reason))
		}
		if step.callerAfter != nil {
			caller = *step.callerAfter
		}
	}
}

// explainForbidden returns why caller may not perform step, or "" if they may.
func (p *planner) explainForbidden(caller bus.UserInfo, step *phasedStep) string {
	switch {
	case caller.Role != bus.Admin || !p.hasAccess(caller):
		return "an earlier step ends your own rights as an admin"
	case step.delegation == nil:
		return step.forbidden
	case caller.ExpiresAt == nil: // only an admin whose access expires is limited in what they may grant
		return ""
	}

	delegation := *step.delegation
	if recipient := step.replacesWorkload.user; recipient != "" {
		delegation.To = recordOf(p.userAfterPlan(recipient))
	}
	if err := p.checkDelegation(caller, delegation); err != nil {
		return err.Error()
	}
	return ""
}

// checkDelegation returns an error if caller may not pass on the access that delegation describes.
func (p *planner) checkDelegation(caller bus.UserInfo, delegation rules.Delegation) error {
	// Decide with the same function as the cluster, on a table that contains only the caller's record.
	record, err := json.Marshal(recordOf(caller))
	if err != nil {
		return err
	}
	table := rules.NewTable(rules.Keep{})
	table.Put(stream.Record{Key: caller.SignPub.Hex(), Revision: 1, Value: record})
	return rules.MayDelegate(table.At(p.Now, stream.NewestLevel), caller.SignPub.NKey(), delegation)
}

// recordOf returns the part of u's record on which delegation depends.
func recordOf(u bus.UserInfo) record.User {
	return record.User{
		V: record.UserVersion, Key: u.SignPub, Handle: u.Handle, Role: ownRole(u), Status: u.Status, ExpiresAt: u.ExpiresAt, Account: u.Account,
	}
}

// requireCallerAccessUntil records the access that the last step gives to recipients who aren't known yet, so that the
// caller's permission to give it for that long is checked later. No recipient's own expiry can be counted on to end the
// access.
func (p *planner) requireCallerAccessUntil(delegation rules.Delegation) {
	p.lastStep().delegation = &delegation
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
	p.blockAsForbidden("you may not make all of these changes: "+accessfile.JoinMistakes(p.forbiddenSteps), askPermanentAdmin)
}
