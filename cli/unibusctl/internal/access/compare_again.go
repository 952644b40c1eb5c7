package access

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file makes the last comparison of a run. Nothing locks the cluster, so another run or an admin may have changed it between
// two steps, and exit code 0 must mean that the cluster matches the file.

// maxComparisons gives a queue's replicas time to show a change, and another run time to withdraw its invites.
const maxComparisons = 3

// compareAgain returns the steps that are still needed after a plan was applied, for example to replace an invite that has ended
// together with its admin's rights. It returns an error if these steps would repeat an earlier step or take access away: somebody
// else is then changing the cluster, and two runs must not undo each other's work.
func (a *applier) compareAgain(ctx context.Context) (Plan, error) {
	for try := 1; ; try++ {
		plan, err := a.planAgain(ctx)
		if err == nil {
			if err := a.withdrawSecondInvites(ctx, plan.state); err != nil {
				return plan, err
			}
			err = a.checkFollowUp(plan)
		}
		if err == nil || try == maxComparisons || !isWorthRetrying(err) || ctx.Err() != nil {
			return plan, err
		}
		_ = stream.Pause(ctx, time.Second) // if ctx has ended, the next plan fails
	}
}

// planAgain is like makePlan, for a run that may have made changes already. Its errors therefore never say that
// nothing was changed.
func (a *applier) planAgain(ctx context.Context) (Plan, error) {
	plan, err := a.makePlan(ctx)
	if err == nil && plan.Obstacle != nil {
		err = plan.Obstacle
	}
	if err == nil || len(a.result.Steps) == 0 || ctx.Err() != nil {
		return plan, err
	}
	if errors.Is(err, errFileProblem) {
		return plan, bus.E(bus.Conflict, "the cluster changed during apply, and "+
			"the file can no longer be applied to it: %s", strings.TrimPrefix(err.Error(), nothingChanged))
	}
	return plan, fmt.Errorf("cannot check whether the cluster now matches the file: %w", err)
}

func (a *applier) checkFollowUp(plan Plan) error {
	isDone := map[string]bool{}
	for _, s := range a.result.Steps {
		isDone[s.What] = true
	}
	var contested []string
	for _, s := range plan.Steps {
		isHarmful := (s.Revokes || s.Irreversible) && !s.isCleanup
		if isDone[s.Description] || isHarmful || plan.Refusal != nil {
			contested = append(contested, s.Description)
		}
	}
	if len(contested) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "somebody else changed the cluster during apply, so it doesn't match the file. These changes are still needed: %s",
		term.JoinFirst(contested, maxReportedMistakes, len(contested))).WithHint("unibusctl audit list")
}

// withdrawSecondInvites withdraws each invite that this run has created after a concurrent run created the same invite. Both runs
// see the invites in the same order, so exactly one stays.
func (a *applier) withdrawSecondInvites(ctx context.Context, s State) error {
	var withdrawn []string
	for _, own := range s.Invites {
		if !a.isOwnInvite[own.ID] || !a.hasEarlierInvite(s, own) {
			continue
		}
		stepCtx, cancel := a.WithTimeout(context.WithoutCancel(ctx), term.ChangeTimeout)
		_, _, err := a.cluster.WithdrawInvite(stepCtx, own.ID)
		cancel()
		if err != nil {
			return fmt.Errorf("somebody else created an invite like %s at the same time, and the duplicate could not be withdrawn: %w",
				describeOpenInvite(own), err)
		}
		withdrawn = append(withdrawn, describeOpenInvite(own))
		a.result.Joins = slices.DeleteFunc(a.result.Joins, func(j appliedJoin) bool { return j.Handle == own.Handle })
		a.result.Invites = slices.DeleteFunc(a.result.Invites, func(i appliedInvite) bool { return i.ID == own.ID })
	}
	if len(withdrawn) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "somebody else created the same invites at the same time, so this run withdrew its duplicates: %s",
		strings.Join(withdrawn, "; ")).WithHint("unibusctl invite list")
}

// hasEarlierInvite reports whether somebody else has created an invite like own during this run, and before own.
func (a *applier) hasEarlierInvite(s State, own bus.InviteInfo) bool {
	isUsable := func(i bus.InviteInfo) bool {
		return i.Status == bus.InviteOpen && i.Dead == "" && i.ExpiresAt.After(s.Now)
	}
	return isUsable(own) && slices.ContainsFunc(s.Invites, func(other bus.InviteInfo) bool {
		isForeign := !a.isOwnInvite[other.ID] && !a.isOldInvite[other.ID]
		return other.Handle == own.Handle && isForeign && isUsable(other) && other.Revision < own.Revision && isSameReuse(own, other)
	})
}

// isSameReuse reports whether a and b are both single-use invites, or both reusable invites that give the same
// access to the same hosts.
func isSameReuse(a, b bus.InviteInfo) bool {
	if a.Reusable == nil || b.Reusable == nil {
		return a.Reusable == b.Reusable
	}
	return *a.Reusable == *b.Reusable && reflect.DeepEqual(a.Rooms, b.Rooms) && reflect.DeepEqual(a.Accounts, b.Accounts)
}
