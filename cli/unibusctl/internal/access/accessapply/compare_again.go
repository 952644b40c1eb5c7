package accessapply

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// This file makes the last comparison of a run. Nothing locks the cluster, so another run or an admin may have changed it between
// two steps, and exit code 0 must mean that the cluster matches the file.

// maxComparisons gives a queue's replicas time to show a change, and another run time to withdraw its invites.
const maxComparisons = 3

// planRemainingSteps plans again after a plan was applied, and returns the steps that are still needed. For example, an
// invite must be replaced if it became invalid when its creator lost the admin role. It also withdraws invites that
// duplicate those of a concurrent run.
//
// It returns an error if the new steps suggest that somebody else is changing the cluster.
func (a *applier) planRemainingSteps(ctx context.Context) (accessplan.Plan, error) {
	for attempt := 1; ; attempt++ {
		plan, err := a.replan(ctx)
		if err == nil {
			if err := a.withdrawDuplicateInvites(ctx, plan.State); err != nil {
				return plan, err
			}
			err = a.checkForConcurrentChanges(plan)
		}

		if err == nil || attempt == maxComparisons || !isWorthRetrying(err) || ctx.Err() != nil {
			return plan, err
		}
		_ = tick.Pause(ctx, time.Second) // if ctx is canceled, the next plan fails
	}
}

// replan is like makePlan, for a run that may have made changes already. A blocked plan counts as an error.
func (a *applier) replan(ctx context.Context) (accessplan.Plan, error) {
	plan, err := a.makePlan(ctx)
	if err == nil && plan.Obstacle != nil { // the steps may be shown but not applied, as for a missing permission
		err = plan.Obstacle
	}

	if err == nil || len(a.result.Steps) == 0 || ctx.Err() != nil {
		return plan, err
	}

	// Some steps have run, so the error must not say that nothing was changed.
	if errors.Is(err, accessfile.ErrFileProblem) {
		return plan, bus.E(bus.Conflict, "the cluster changed during apply, and "+
			"the file can no longer be applied to it: %s", strings.TrimPrefix(err.Error(), accessfile.NothingChanged))
	}
	return plan, fmt.Errorf("cannot check whether the cluster now matches the file: %w", err)
}

// checkForConcurrentChanges checks a plan that was made after all steps had run. It returns an error if that plan would
// repeat a step or take access away, or has steps but was rejected. Somebody else is then changing the cluster, and two
// runs must not undo each other's work.
func (a *applier) checkForConcurrentChanges(plan accessplan.Plan) error {
	wasApplied := map[string]bool{}
	for _, s := range a.result.Steps {
		wasApplied[s.What] = true
	}

	var conflicting []string
	for _, s := range plan.Steps {
		isDestructive := (s.Revokes || s.Irreversible) && !s.IsCleanup
		if wasApplied[s.Description] || isDestructive || plan.Refusal != nil { // Refusal: the new plan can't be applied
			conflicting = append(conflicting, s.Description)
		}
	}

	if len(conflicting) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "somebody else changed the cluster during apply, so it doesn't match the file. These changes are still needed: %s",
		wording.JoinFirst(conflicting, accessfile.MaxReportedMistakes, len(conflicting))).
		WithHint("%s", bus.ShellLiteral(a.withAccountFlag("unibusctl audit list")))
}

// withdrawDuplicateInvites withdraws each invite that this run created after a concurrent run had created the same one.
// Both runs see the invites in the same order, so exactly one stays. If it withdraws any, it returns a conflict error
// that lists them.
func (a *applier) withdrawDuplicateInvites(ctx context.Context, s accessplan.State) error {
	var withdrawn []string
	for _, invite := range s.Invites {
		if !a.isInviteFromThisRun[invite.ID] || !a.hasEarlierInvite(s, invite) {
			continue
		}

		stepCtx, cancel := a.WithTimeout(context.WithoutCancel(ctx), dialog.ChangeTimeout)
		_, _, err := a.cluster.WithdrawInvite(stepCtx, invite.ID)
		cancel()
		if err != nil {
			return fmt.Errorf("somebody else created an invite like %s at the same time, and the duplicate could not be withdrawn: %w",
				accessplan.DescribeOpenInvite(invite), err)
		}

		// Don't report the withdrawn invite's token in the result.
		withdrawn = append(withdrawn, accessplan.DescribeOpenInvite(invite))
		a.result.Joins = slices.DeleteFunc(a.result.Joins, func(j appliedJoin) bool { return j.Handle == invite.Handle })
		a.result.Invites = slices.DeleteFunc(a.result.Invites, func(i appliedInvite) bool { return i.ID == invite.ID })
	}

	if len(withdrawn) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "somebody else created the same invites at the same time, so this run withdrew its duplicates: %s",
		strings.Join(withdrawn, "; ")).WithHint("%s", bus.ShellLiteral(a.withAccountFlag("unibusctl invite list")))
}

// hasEarlierInvite reports whether somebody else created an invite equivalent to ours during this run, and did so
// before this run created ours. Both invites must still be usable.
func (a *applier) hasEarlierInvite(s accessplan.State, ours bus.InviteInfo) bool {
	isUsable := func(i bus.InviteInfo) bool {
		return i.Status == bus.InviteOpen && i.Dead == "" && i.ExpiresAt.After(s.Now) // Dead says why an open invite is no longer valid
	}
	return isUsable(ours) && slices.ContainsFunc(s.Invites, func(other bus.InviteInfo) bool {
		isFromOtherRun := !a.isInviteFromThisRun[other.ID] && !a.isPreexistingInvite[other.ID]
		return other.Handle == ours.Handle && isFromOtherRun &&
			isUsable(other) && other.Revision < ours.Revision && isSameKindOfInvite(ours, other)
	})
}

// isSameKindOfInvite reports whether a and b are both single-use invites, or both reusable invites that give the same
// access to the same hosts.
func isSameKindOfInvite(a, b bus.InviteInfo) bool {
	if a.Reusable == nil || b.Reusable == nil {
		return a.Reusable == b.Reusable
	}
	return *a.Reusable == *b.Reusable && reflect.DeepEqual(a.Rooms, b.Rooms) && reflect.DeepEqual(a.Accounts, b.Accounts)
}
