package rollout

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
)

// This file keeps the next node up while one that has begun with an empty store may lack messages of interest streams. A restart
// would hand it consumers, which then skip those messages.

// judgeEmptyStarts returns why the gate stays closed, or else a warning about a node for which it does not wait. isStrict means that
// the next step destroys a store.
func judgeEmptyStarts(health []nodes.Health, except string, isStrict bool) (why, warning string) {
	for _, n := range health {
		switch {
		case n.EmptyStart == nil, n.Node == except:
		case n.EmptyStart.Waits, isStrict:
			return n.DescribeEmptyStart(), ""
		default:
			warning = n.DescribeEmptyStart()
		}
	}
	return "", warning
}

// requireOthersWhole returns an error if emptying a node would leave a single replica that is known to be whole.
func (g *healthGate) requireOthersWhole(ctx context.Context, node string) error {
	health, err := g.endpoints.Health(ctx)
	if why, _ := judgeEmptyStarts(health, node, !g.DiscardsLastCopies); why != "" {
		return bus.E(bus.Unavailable, "%s cannot be refilled yet: %s", node, why).WithHint("unibusctl cluster wait")
	}
	return err
}
