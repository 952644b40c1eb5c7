package resync

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

const (
	// suspectStreams is a special stream name that selects all of a node's replicas that may be missing messages.
	suspectStreams = "_in_doubt_"
	// interestStreams is a synonym of suspectStreams, and the name that is sent to nodes.
	interestStreams = "_interest_"
)

// planSuspectResync plans `cluster refill` for a node's suspect replicas, those that it can't confirm to be complete.
// name is the special stream name that the operator gave for them: suspectStreams, or its synonym interestStreams.
// There are three plans:
//
//   - The node has suspect replicas. It restarts once and copies them all again. It compares them itself, and declines
//     if that would lose messages.
//   - It has none, and the operator used the synonym. Nothing is changed.
//   - It has none, and the operator used suspectStreams. Its warnings about consumers that may have skipped messages
//     are cleared.
func (r *nodeRepair) planSuspectResync(ctx context.Context, name string) (operation.Plan, error) {
	node := r.host.Name
	if err := r.requirePeersReady(ctx, node); err != nil {
		return operation.Plan{}, err
	}
	health, err := r.HealthOf(ctx, node)
	if err != nil {
		return operation.Plan{}, err
	}
	if !health.Ready {
		return operation.Plan{}, bus.E(bus.Unavailable, "%s is not ready: %s", node, health.Error).WithHint("unibusctl cluster wait")
	}

	result := newRefillResult(node, name)
	switch {
	case health.Doubts != nil: // Doubts describes the node's suspect replicas
		return r.planReplaceSuspects(ctx, result), r.CheckServerConf(ctx, r.host)
	case name == interestStreams:
		// A node suggests this name only for a resync, so the operator hasn't asked to clear the warnings.
		return operation.Plan{Act: func(context.Context, remote.Lock) error {
			return r.PrintResult(result, "%s reports no interest stream that its empty start has left in doubt: nothing was changed", node)
		}}, nil
	}
	return r.planClearSkipWarnings(result), nil
}

// planClearSkipWarnings returns the plan that clears the node's warnings about consumers that may have skipped messages.
func (r *nodeRepair) planClearSkipWarnings(result refillResult) operation.Plan {
	return operation.Plan{
		Changes: []string{fmt.Sprintf("end the warnings of %s about skipped messages", r.host.Name)},
		Act: func(ctx context.Context, lock remote.Lock) error {
			// These warnings don't belong to damaged files, so the node never reports that any are in use.
			if _, err := lock.On(r.host).ClearDamage(ctx, interestStreams); err != nil {
				return err
			}
			return r.PrintResult(result,
				"%s has no replica in doubt, so none was replaced; its warnings about skipped messages end within seconds", r.host.Name)
		},
	}
}

// planReplaceSuspects returns the plan that restarts the node, and waits until it has copied its suspect replicas again.
func (r *nodeRepair) planReplaceSuspects(ctx context.Context, result refillResult) operation.Plan {
	node := r.host.Name
	change := fmt.Sprintf("restart %s, and fill its replicas that are in doubt from the other nodes", node)

	return operation.Plan{
		Show: func() {
			accounts, _ := r.SurveyAccounts(ctx) // only for a warning
			gate.WarnOfRestart(r.Console, accounts, node)
			r.WarnOfDuplicates(ctx, accounts)
		},
		Question: change + "?",
		Changes:  []string{change},
		Act: func(ctx context.Context, lock remote.Lock) error {
			if err := lock.On(r.host).ReplaceReplica(ctx, interestStreams); err != nil {
				return err
			}
			if err := r.WaitUntilNotSuspect(ctx, node); err != nil {
				return err
			}

			result.Done = true
			result.ElapsedMS = r.elapsedMS()
			return r.PrintResult(result, "%s has copied its replicas that were in doubt from the other nodes", node)
		},
	}
}
