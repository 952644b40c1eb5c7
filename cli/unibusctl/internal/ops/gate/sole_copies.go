package gate

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
)

// This file protects a stream that is complete on only one node. While that node is down, an incomplete replica leads,
// and consumers permanently skip the messages that it is missing.

// IgnoreIncompleteFlag is the name of the flag that sets Options.IgnoresIncomplete.
const IgnoreIncompleteFlag = "ignore-incomplete-replicas"

// WaitUntilSpareable waits until the other nodes are healthy, and checks that the node's server may then be stopped.
func (g *Gate) WaitUntilSpareable(ctx context.Context, node string) error {
	if err := g.WaitUntilHealthy(ctx, node); err != nil {
		return err
	}
	return g.CheckSafeToStop(ctx, node)
}

// CheckSafeToStop returns an error if one of the named nodes has the only complete copy of an application stream,
// unless the operator has overridden this check. It isn't part of the readiness check, because repairs have to pass
// that too.
func (g *Gate) CheckSafeToStop(ctx context.Context, names ...string) error {
	if g.IgnoresIncomplete {
		return nil
	}
	if g.LacksIgnoreFlag {
		return g.CheckSoleCopies(ctx, names, "" /* overrideFlag */)
	}
	return g.CheckSoleCopies(ctx, names, "--"+IgnoreIncompleteFlag)
}

// CheckSoleCopies returns an error if one of the named nodes has the only complete copy of an application stream, or if
// that can't be determined. overrideFlag is the flag that the error suggests for skipping the check, if any.
func (g *Gate) CheckSoleCopies(ctx context.Context, names []string, overrideFlag string) error {
	var orSkip, orAccept string
	if overrideFlag != "" {
		orSkip = ", or skip this check with " + overrideFlag
		orAccept = ". To accept the loss instead, add " + overrideFlag
	}

	soleCopies, err := g.findSoleCopies(ctx, names)
	if err != nil {
		return bus.E(bus.Unavailable, "cannot tell whether a node has the only complete copy of a stream: %w", err).
			WithHint("run the command again%s", bus.ShellLiteral(orSkip))
	}
	if len(soleCopies) == 0 {
		return nil
	}

	d := soleCopies[0]
	peers := g.Without(d.Holder).NodeNames()
	return bus.E(bus.Unavailable, "node %s has the only complete copy of %s, so consumers would skip messages while it is down (%s)",
		d.Holder, d.Stream, d.Found).
		WithHint("unibusctl cluster refill %s --stream %s --from %s; then the same for %s%s",
			peers[0], d.Stream, d.Holder, peers[1], bus.ShellLiteral(orAccept))
}

// findSoleCopies looks for application streams in which one of the nodes in holders has messages that both other
// replicas are missing. It returns those of the first account that has any.
func (g *Gate) findSoleCopies(ctx context.Context, holders []string) ([]replica.Difference, error) {
	nc, err := g.Reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()

	servers := sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: g.NodeNames()}
	survey, err := servers.Run(ctx)
	if err != nil {
		return nil, err
	}

	// If the only node in question is already down, stopping it can't make things worse.
	if len(holders) == 1 && slices.Contains(survey.Missing, holders[0]) {
		if health, err := g.HealthOf(ctx, holders[0]); err != nil || !health.Ready {
			return nil, err
		}
	}

	for _, a := range survey.Accounts {
		if len(a.Streams) == 0 {
			continue
		}
		if soleCopies, err := compare.SoleCopies(ctx, servers, a.Name, holders); err != nil || len(soleCopies) > 0 {
			return soleCopies, err
		}
	}
	return nil, nil
}
