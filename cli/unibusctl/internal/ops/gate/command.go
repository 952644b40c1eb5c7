package gate

import (
	"context"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// Passed describes a cluster that has passed the readiness check.
type Passed struct {
	Nodes    int
	Warnings []string // about replicas that may not be current

	Conditions []nodes.Problem // everything that the nodes report
}

// WaitHealthy runs the readiness check for "cluster gate": it waits until the cluster is healthy enough to take any one
// node down. On timeout it returns bus.Unavailable with the reason. The result's Conditions are set even if the check
// fails.
func WaitHealthy(ctx context.Context, c dialog.Console, o Options) (Passed, error) {
	g, err := Open(c, o)
	if err != nil {
		return Passed{}, err
	}

	g.timeoutText = "the gate stays closed" // only users of "cluster gate" know the word "gate"
	warnings, err := g.waitForGate(ctx, "") // "": no node is excepted
	if err != nil {
		return Passed{Conditions: g.listConditions(ctx)}, err
	}
	if err := g.CheckSafeToStop(ctx, g.NodeNames()...); err != nil {
		return Passed{Conditions: g.listConditions(ctx)}, err
	}

	running, _ := g.SurveyAccounts(ctx) // needed only for a warning, so ignore errors
	g.WarnOfDuplicates(ctx, running)
	for _, node := range g.NodeNames() { // the operator is about to restart one of them
		warnOfMemoryLoss(g.Console, running, node)
	}
	return Passed{Nodes: len(g.Cluster.Nodes), Warnings: warnings, Conditions: g.listConditions(ctx)}, nil
}

// listConditions returns every problem that the nodes report.
func (g *Gate) listConditions(ctx context.Context) []nodes.Problem {
	health, err := g.Reach.Health(ctx)
	if err != nil || ctx.Err() != nil { // after an interrupt, every node would appear to be down
		return nil
	}
	return nodes.Assess(nodes.Evidence{Health: health}, g.Now()).Conditions()
}
