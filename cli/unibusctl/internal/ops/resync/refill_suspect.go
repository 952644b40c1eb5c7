package resync

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

const (
	// suspectStreams is a special stream name that selects all of a node's replicas that may be missing messages.
	suspectStreams = "_in_doubt_"
	// interestStreams is the older name for suspectStreams. It is the one sent to nodes, because every release
	// understands it.
	interestStreams = "_interest_"
)

// planSuspectResync returns the plan that makes the node restart once and copy all its suspect replicas again. Those
// are the replicas that it can't confirm to be complete. The node compares them itself, and declines if that would lose
// messages.
//
// If there are no suspect replicas, the plan instead clears the node's warnings about consumers that may have skipped
// messages. name is the special stream name that the operator gave: suspectStreams or interestStreams.
func (r *nodeRepair) planSuspectResync(ctx context.Context, name string) (operation.Plan, error) {
	h := r.host
	if err := r.requirePeersReady(ctx, h.Name); err != nil {
		return operation.Plan{}, err
	}
	health, err := r.HealthOf(ctx, h.Name)
	if err != nil {
		return operation.Plan{}, err
	}
	result := refillResult{Node: h.Name, Stream: name, Differences: []replica.Difference{}, Missing: []string{}}
	if !health.Ready {
		return operation.Plan{}, bus.E(bus.Unavailable, "%s is not ready: %s", h.Name, health.Error).WithHint("unibusctl cluster wait")
	}

	// Choose the result messages. The older name, interestStreams, keeps its original wording, because scripts may rely
	// on it.
	unchangedFormat := "%s has no replica in doubt, so none was replaced; its warnings about skipped messages end within seconds"
	doneFormat := "%s has copied its replicas that were in doubt from the other nodes"
	if name == interestStreams {
		unchangedFormat = "%s reports no interest stream that its empty start has left in doubt: nothing was changed"
		doneFormat = "%s has copied its interest streams from the other nodes"
	}

	// health.Doubts describes the suspect replicas. If there are none, only the warnings are cleared. With the older
	// name nothing at all is done, because its message says that nothing was changed.
	if health.Doubts == nil && name == interestStreams {
		return operation.Plan{Act: func(context.Context, remote.Lock) error { return r.PrintResult(result, unchangedFormat, h.Name) }}, nil
	}
	if health.Doubts == nil {
		return operation.Plan{
			Changes: []string{fmt.Sprintf("end the warnings of %s about skipped messages", h.Name)},
			Act: func(ctx context.Context, lock remote.Lock) error {
				if _, err := lock.On(h).ClearDamage(ctx, interestStreams); err != nil { // nodes are sent the older name, which every release understands
					return err
				}
				return r.PrintResult(result, unchangedFormat, h.Name)
			},
		}, nil
	}

	change := fmt.Sprintf("restart %s, and fill its replicas that are in doubt from the other nodes", h.Name)
	return operation.Plan{
		Show: func() {
			accounts, _ := r.SurveyAccounts(ctx) // only for a warning
			rollout.WarnOfRestart(r.Console, accounts, h.Name)
			r.WarnOfDuplicates(ctx, accounts)
		},
		Question: change + "?",
		Changes:  []string{change},
		Act: func(ctx context.Context, lock remote.Lock) error {
			if err := lock.On(h).ReplaceReplica(ctx, interestStreams); err != nil {
				return err
			}
			if err := r.WaitUntilNotSuspect(ctx, h.Name); err != nil {
				return err
			}

			result.Done = true
			result.ElapsedMS = r.elapsedMS()
			return r.PrintResult(result, doneFormat, h.Name)
		},
	}, nil
}
