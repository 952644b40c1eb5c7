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
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

const (
	// streamsInDoubt stands for all replicas of a node that may lack messages.
	streamsInDoubt = "_in_doubt_"
	// interestStreams is its released name, which the store check of every release knows.
	interestStreams = "_interest_"
)

// refillDoubted makes a node copy again, in one restart, all replicas that it cannot show to be whole. The node itself compares them,
// and refuses if that would lose messages. With no such replica, it ends the node's warnings about consumers that may have skipped
// messages. name is streamsInDoubt or interestStreams.
func (g *healthGate) refillDoubted(ctx context.Context, h *remote.Host, name string) error {
	started := g.Now()
	if err := g.requireOthersReady(ctx, h.Name); err != nil {
		return err
	}
	before, err := g.healthOf(ctx, h.Name)
	if err != nil {
		return err
	}
	result := refillResult{Node: h.Name, Stream: name, Differences: []replica.Difference{}, Missing: []string{}}
	if !before.Ready {
		return bus.E(bus.Unavailable, "%s is not ready: %s", h.Name, before.Error).WithHint("unibusctl cluster wait")
	}
	unchanged := "%s has no replica in doubt, so none was replaced; its warnings about skipped messages end within seconds"
	done := "%s has copied its replicas that were in doubt from the other nodes"
	if name == interestStreams { // released texts
		unchanged = "%s reports no interest stream that its empty start has left in doubt: nothing was changed"
		done = "%s has copied its interest streams from the other nodes"
	}
	if before.Doubts == nil {
		if err := endSkipWarnings(ctx, h, name); err != nil {
			return err
		}
		return g.PrintResult(result, unchanged, h.Name)
	}
	accounts, _ := g.surveyAccounts(ctx) // only for a warning
	warnOfRestart(g.Console, accounts, h.Name)
	g.warnOfDuplicates(ctx, accounts)
	if err := g.Confirm(fmt.Sprintf("restart %s, and fill its replicas that are in doubt from the other nodes?", h.Name)); err != nil {
		return err
	}
	if err := h.ReplaceReplica(ctx, interestStreams); err != nil {
		return err
	}
	if err := g.waitForEndOfDoubts(ctx, h.Name); err != nil {
		return err
	}
	result.Done = true
	result.ElapsedMS = g.Now().Sub(started).Milliseconds()
	return g.PrintResult(result, done, h.Name)
}

// endSkipWarnings does nothing for the released name, whose command says that it has changed nothing.
func endSkipWarnings(ctx context.Context, h *remote.Host, name string) error {
	if name == interestStreams {
		return nil
	}
	_, err := h.ClearDamage(ctx, interestStreams)
	return err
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
		_, _, _ = g.followCopy(ctx, wait, node) // only to extend the limit
		switch n, err := g.healthOf(ctx, node); {
		case err != nil:
			return err
		case !n.Ready:
		case n.Doubts == nil && n.IsComparing:
		case n.Doubts == nil:
			return nil
		case !n.Doubts.Waits:
			return bus.E(bus.Unavailable, "%s was restarted, but %s", node, n.Doubts.What).WithHint("unibusctl cluster status")
		case n.Doubts.What != reported:
			reported = n.Doubts.What
			g.Infof("waiting for %s: %s", node, reported)
		}
	}
	return bus.E(bus.Unavailable, "%s was restarted, but has not finished yet", node).WithHint("unibusctl cluster wait")
}
