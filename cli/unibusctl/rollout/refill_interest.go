package rollout

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/nodes"
)

// interestStreams stands for all interest streams of application accounts, here and in the node's store check.
const interestStreams = "_interest_"

// refillInterestStreams makes a node copy again, in one restart, all interest streams that it cannot show to be whole. The node
// itself compares them, and refuses if that would lose messages.
func (g *healthGate) refillInterestStreams(ctx context.Context, h *nodes.Host) error {
	started := g.Now()
	if err := g.requireOthersReady(ctx, h.Name); err != nil {
		return err
	}
	before, err := g.healthOf(ctx, h.Name)
	if err != nil {
		return err
	}
	result := refillResult{Node: h.Name, Stream: interestStreams, Differences: []replica.Difference{}, Missing: []string{}}
	if !before.Ready {
		return bus.E(bus.Unavailable, "%s is not ready: %s", h.Name, before.Error).WithHint("unibusctl cluster wait")
	}
	if before.EmptyStart == nil {
		return g.PrintResult(result, "%s reports no interest stream that its empty start has left in doubt: nothing was changed", h.Name)
	}
	accounts, _ := g.surveyAccounts(ctx) // only for a warning
	warnOfRestart(g.Console, accounts, h.Name)
	g.warnOfDuplicates(ctx, accounts)
	if err := g.Confirm(fmt.Sprintf("restart %s, and fill its interest streams from the other nodes?", h.Name)); err != nil {
		return err
	}
	if err := h.ReplaceReplica(ctx, interestStreams); err != nil {
		return err
	}
	if err := g.waitForInterestStreams(ctx, h.Name); err != nil {
		return err
	}
	result.Done = true
	result.ElapsedMS = g.Now().Sub(started).Milliseconds()
	return g.PrintResult(result, "%s has copied its interest streams from the other nodes", h.Name)
}

func (g *healthGate) healthOf(ctx context.Context, node string) (nodes.Health, error) {
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return nodes.Health{}, err
	}
	return health[slices.IndexFunc(g.inventory.Nodes, func(n nodes.Node) bool { return n.Name == node })], nil
}

func (g *healthGate) waitForInterestStreams(ctx context.Context, node string) error {
	reported := ""
	wait := newCopyWait(g.Now())
	for stream.Pause(ctx, gatePollInterval) == nil {
		_, _, _ = g.followCopy(ctx, wait, node) // only to extend the limit
		switch n, err := g.healthOf(ctx, node); {
		case err != nil:
			return err
		case !n.Ready:
		case n.EmptyStart == nil:
			return nil
		case !n.EmptyStart.Waits:
			return bus.E(bus.Unavailable, "%s was restarted, but %s", node, n.EmptyStart.What).WithHint("unibusctl cluster status")
		case n.EmptyStart.What != reported:
			reported = n.EmptyStart.What
			g.Infof("waiting for %s: %s", node, reported)
		}
	}
	return bus.E(bus.Unavailable, "%s was restarted, but has not finished yet", node).WithHint("unibusctl cluster wait")
}
