package resync

import (
	"context"
	"fmt"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// acceptDiskResult is what AcceptDisk prints.
type acceptDiskResult struct {
	Node    string   `json:"node"`
	Details []string `json:"details" doc:"Why the node's server was kept stopped."`
	Done    bool     `json:"done" doc:"False if there was no disk problem to accept."`
}

// AcceptDisk handles a node that keeps its server stopped because it doesn't trust its data disk. It shows the node's
// reasons, and after confirmation lets the server start with the files that are on the disk. It needs neither the API
// nor NATS, because no node may be serving.
func AcceptDisk(ctx context.Context, c dialog.Console, node string, o Options) error {
	r, err := newNodeRepair(c, node, o)
	if err != nil {
		return err
	}

	var details []string
	err = r.runOperation(ctx, "cluster.disk", func(ctx context.Context) (plan operation.Plan, err error) {
		if details, err = r.host.DescribeDisk(ctx); err != nil || len(details) == 0 {
			return plan, err // without details, there is nothing to accept
		}

		if err := r.checkMayStart(ctx); err != nil {
			return plan, err
		}

		change := fmt.Sprintf("let %s go on with the files that it finds now", node)
		return operation.Plan{
			Show: func() {
				for _, line := range details {
					c.Infof("%s", line)
				}
			},
			Question: change + "?",
			Terms:    details, // the plan is rejected if these change before it runs
			Changes:  []string{change},
			Act:      func(ctx context.Context, lock remote.Lock) error { return lock.On(r.host).AcceptDisk(ctx) },
		}, nil
	})
	if err != nil {
		return err
	}

	if len(details) == 0 {
		return c.PrintResult(acceptDiskResult{Node: node, Details: []string{}}, "%s has its disk: nothing was changed", node)
	}
	c.Infof("Next, once node %s is serving again: unibusctl cluster check --deep", node)
	return c.PrintResult(acceptDiskResult{node, details, true /* Done */}, "%s goes on with the files that it finds now", node)
}

// checkMayStart returns an error if accepting the disk would start one of two empty nodes that could outvote the third.
func (r *nodeRepair) checkMayStart(ctx context.Context) error {
	if r.host.IsLocal() { // its store can't be examined over ssh
		return nil
	}

	state, err := r.host.StoreState(ctx)
	if err != nil || !state.IsStarted { // a stopped node stays stopped
		return err
	}
	return remote.CheckEmptyStart(ctx, r.Console, r.all, r.host.Name)
}
