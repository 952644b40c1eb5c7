package resync

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/health/storefault"
)

// recoverResult is what RecoverStream prints.
type recoverResult struct {
	Node   string `json:"node"`
	Stream string `json:"stream"`
}

// RecoverStream tells a node to recover a corrupt stream without waiting any longer for the unresponsive third node.
// The two remaining nodes then choose the better of their copies. It needs neither the API nor NATS, because no node
// may be serving.
func RecoverStream(ctx context.Context, c dialog.Console, node, name string, o Options) error {
	r, err := newNodeRepair(c, node, o)
	if err != nil {
		return err
	}

	overrideWait := func(ctx context.Context, lock remote.Lock) error {
		err := lock.On(r.host).OverrideWait(ctx, name)
		if storefault.NotWaiting.Matches(err) {
			return bus.E(bus.Conflict, "there is nothing to do: this command only ends a node's wait for its peers, "+
				"and node %s does not wait for another node to recover stream %s",
				node, name).WithHint("unibusctl cluster status")
		}
		return err
	}

	err = r.runOperation(ctx, "cluster.recover", func(ctx context.Context) (operation.Plan, error) {
		// The operator confirms the list of reachable nodes too (Terms), so that the plan is rejected if the missing
		// host returns during the prompt. A node is reachable if this run got its lock.
		var reachableNodes []string
		for _, h := range r.all {
			if !h.IsLocked(ctx) {
				continue
			}
			reachableNodes = append(reachableNodes, h.Name)
			if err := r.CheckServerConf(ctx, h); err != nil { // the recovery may restart each node
				return operation.Plan{}, err
			}
		}

		return operation.Plan{
			Show: func() { r.WarnOfJointRestart(ctx) },
			Question: fmt.Sprintf("recover %s from two nodes? Data stored only on the third node will be lost, "+
				"and the bus will be unavailable during a restart", name),
			Terms:   reachableNodes,
			Changes: []string{fmt.Sprintf("let %s recover %s from two nodes", node, name)},
			Act:     overrideWait,
		}, nil
	})
	if err != nil {
		return err
	}
	return c.PrintResult(recoverResult{node, name}, "the nodes recover %s within a minute; unibusctl cluster status shows the result", name)
}
