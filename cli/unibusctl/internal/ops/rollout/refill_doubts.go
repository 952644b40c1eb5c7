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
	// streamsInDoubt stands for all replicas of a node that may lack messages.
	streamsInDoubt = "_in_doubt_"
	// interestStreams is its released name, which the store check of every release knows.
	interestStreams = "_interest_"
)

// planDoubted plans that a node copies again, in one restart, all replicas that it cannot show to be whole. The node itself compares them,
// and refuses if that would lose messages. With no such replica, it ends the node's warnings about consumers that may have skipped
// messages. name is streamsInDoubt or interestStreams.
func (r *nodeRepair) planDoubted(ctx context.Context, name string) (operation.Plan, error) {
	h := r.host
	if err := r.requirePeersReady(ctx, h.Name); err != nil {
		return operation.Plan{}, err
	}
	before, err := r.healthOf(ctx, h.Name)
	if err != nil {
		return operation.Plan{}, err
	}
	result := refillResult{Node: h.Name, Stream: name, Differences: []replica.Difference{}, Missing: []string{}}
	if !before.Ready {
		return operation.Plan{}, bus.E(bus.Unavailable, "%s is not ready: %s", h.Name, before.Error).WithHint("unibusctl cluster wait")
	}
	unchanged := "%s has no replica in doubt, so none was replaced; its warnings about skipped messages end within seconds"
	done := "%s has copied its replicas that were in doubt from the other nodes"
	if name == interestStreams { // released texts
		unchanged = "%s reports no interest stream that its empty start has left in doubt: nothing was changed"
		done = "%s has copied its interest streams from the other nodes"
	}
	if before.Doubts == nil && name == interestStreams { // its released text says that nothing was changed
		return operation.Plan{Act: func(context.Context, remote.Lock) error { return r.PrintResult(result, unchanged, h.Name) }}, nil
	}
	if before.Doubts == nil {
		return operation.Plan{
			Changes: []string{fmt.Sprintf("end the warnings of %s about skipped messages", h.Name)},
			Act: func(ctx context.Context, lock remote.Lock) error {
				if _, err := lock.On(h).ClearDamage(ctx, interestStreams); err != nil {
					return err
				}
				return r.PrintResult(result, unchanged, h.Name)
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
			if err := r.waitForEndOfDoubts(ctx, h.Name); err != nil {
				return err
			}
			result.Done = true
			result.ElapsedMS = r.elapsedMS()
			return r.PrintResult(result, done, h.Name)
		},
	}, nil
}

func (g *healthGate) healthOf(ctx context.Context, node string) (nodes.Health, error) {
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return nodes.Health{}, err
	}
	return health[slices.IndexFunc(g.inventory.Nodes, func(n inventory.Node) bool { return n.Name == node })], nil
}

func (g *healthGate) waitForEndOfDoubts(ctx context.Context, node string) error {
	reported := ""
	wait := newCopyWait(g.Now())
	for stream.Pause(ctx, gatePollInterval) == nil {
		_, _, _ = g.pollCopyProgress(ctx, wait, node) // only to extend the limit
		switch n, err := g.healthOf(ctx, node); {
		case err != nil:
			return err
		case !n.Ready:
		case n.Doubts == nil && n.IsComparing:
		case n.Doubts == nil:
			return nil
		case !n.Doubts.Waits:
			return bus.E(bus.Unavailable, "node %s was restarted, but %s", node, n.Doubts.What).WithHint("unibusctl cluster status")
		case n.Doubts.What != reported:
			reported = n.Doubts.What
			g.Infof("waiting for %s: %s", node, reported)
		}
	}
	return bus.E(bus.Unavailable, "node %s was restarted, but has not finished checking and copying its replicas yet",
		node).WithHint("unibusctl cluster wait")
}
