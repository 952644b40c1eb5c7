package rollout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// This file keeps the next node up while replicas of another may lack messages. A restart would hand that one consumers, which then
// skip those messages.

// comparisonTimeout is how long the gate waits for the nodes to compare their replicas, after all else is healthy. Each absence of a
// node makes them begin again.
const comparisonTimeout = time.Minute

// comparisonWait is the gate's wait for the comparison that follows the return of a node. The zero value is ready for use.
type comparisonWait struct {
	since time.Time
}

// checkComparisons adds to an open gate what the nodes have found by now. It asks anew, because a node can compare a replica only once
// that has caught up.
func (g *healthGate) checkComparisons(ctx context.Context, c gateCheck, wait *comparisonWait, except string) (gateCheck, error) {
	if c.why != "" {
		*wait = comparisonWait{}
		return c, nil
	}
	health, err := g.endpoints.Health(ctx)
	if err != nil {
		return c, err
	}
	why, warning := wait.judge(health, except, g.WaitsForAccounts, g.Now())
	c.why = why
	if warning != "" && !slices.Contains(c.warnings, warning) {
		c.warnings = append(c.warnings, warning)
	}
	return c, nil
}

// judge is judgeDoubts, and also waits for the nodes that cannot tell yet.
func (w *comparisonWait) judge(health []nodes.Health, except string, isStrict bool, now time.Time) (why, warning string) {
	if why, warning = judgeDoubts(health, except, isStrict); why != "" {
		return why, ""
	}
	for _, n := range health {
		switch {
		case n.Node == except, !n.IsComparing:
			continue
		case w.since.IsZero():
			w.since = now
		case now.Sub(w.since) >= comparisonTimeout:
			return "", n.Node + " has not been able to compare all its replicas with those of the other nodes"
		}
		return n.Node + " compares its replicas with those of the other nodes", ""
	}
	return "", warning
}

// judgeDoubts returns why the gate stays closed, or else a warning about a node for which it does not wait. isStrict means that
// the next step destroys a store.
func judgeDoubts(health []nodes.Health, except string, isStrict bool) (why, warning string) {
	for _, n := range health {
		switch {
		case n.Doubts == nil, n.Node == except:
		case n.Doubts.Waits, isStrict:
			return n.DescribeDoubts(), ""
		default:
			warning = n.DescribeDoubts()
		}
	}
	return "", warning
}

// requireOthersWhole returns an error if emptying a node would leave a single replica that is known to be whole.
func (g *healthGate) requireOthersWhole(ctx context.Context, node string) error {
	health, err := g.endpoints.Health(ctx)
	if why, _ := judgeDoubts(health, node, !g.DiscardsLastCopies); why != "" {
		return bus.E(bus.Unavailable, "it isn't safe to copy data from the other nodes, so "+
			"node %s cannot be refilled yet: %s", node, why).WithHint("unibusctl cluster wait")
	}
	return err
}
