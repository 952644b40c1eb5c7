package rollout

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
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
	health, err := r.healthOf(ctx, h.Name)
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
			accounts, _ := r.surveyAccounts(ctx) // only for a warning
			warnOfRestart(r.Console, accounts, h.Name)
			r.warnOfDuplicates(ctx, accounts)
		},
		Question: change + "?",
		Changes:  []string{change},
		Act: func(ctx context.Context, lock remote.Lock) error {
			if err := lock.On(h).ReplaceReplica(ctx, interestStreams); err != nil {
				return err
			}
			if err := r.waitUntilNotSuspect(ctx, h.Name); err != nil {
				return err
			}

			result.Done = true
			result.ElapsedMS = r.elapsedMS()
			return r.PrintResult(result, doneFormat, h.Name)
		},
	}, nil
}

// healthOf returns the /healthz response of the named node, which must be in the inventory.
func (g *healthGate) healthOf(ctx context.Context, node string) (nodes.Health, error) {
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return nodes.Health{}, err
	}
	return health[slices.IndexFunc(g.inventory.Nodes, func(n inventory.Node) bool { return n.Name == node })], nil
}

// waitUntilNotSuspect waits until a restarted node is ready, has compared its replicas with its peers', and reports
// none as suspect (possibly missing messages; health.Doubts). It fails if replicas remain suspect and the node no
// longer asks others to wait for it.
func (g *healthGate) waitUntilNotSuspect(ctx context.Context, node string) error {
	lastPrinted := ""
	wait := newCopyWait(g.Now())

	for stream.Pause(ctx, gatePollInterval) == nil {
		_, _, _ = g.pollCopyProgress(ctx, wait, node) // called only to extend ctx's timeout while a copy advances

		switch health, err := g.healthOf(ctx, node); {
		case err != nil:
			return err
		case !health.Ready: // still starting
		case health.Doubts == nil && health.IsComparing: // too early to tell
		case health.Doubts == nil:
			return nil
		case !health.Doubts.Waits:
			return bus.E(bus.Unavailable, "node %s was restarted, but %s", node, health.Doubts.What).WithHint("unibusctl cluster status")
		case health.Doubts.What != lastPrinted:
			lastPrinted = health.Doubts.What
			g.Infof("waiting for %s: %s", node, lastPrinted)
		}
	}

	return bus.E(bus.Unavailable, "node %s was restarted, but has not finished checking and copying its replicas yet",
		node).WithHint("unibusctl cluster wait")
}
