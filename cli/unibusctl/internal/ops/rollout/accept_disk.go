package rollout

import (
	"context"
	"fmt"

	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// acceptDiskResult is what AcceptDisk prints.
type acceptDiskResult struct {
	Node    string   `json:"node"`
	Details []string `json:"details"` // why its server did not start
	Done    bool     `json:"done"`    // false: there was nothing to accept
}

// AcceptDisk shows why a node refuses its store, and after a confirmation lets its server start on the files that it finds. It needs
// neither the API nor NATS, because no node may be serving.
func AcceptDisk(ctx context.Context, c *term.Console, node string, o Options) error {
	r, err := newNodeRepair(c, node, o)
	if err != nil {
		return err
	}
	var details []string
	err = r.operate(ctx, "cluster.disk", func(ctx context.Context) (plan operation.Plan, err error) {
		if details, err = r.host.DescribeDisk(ctx); err != nil || len(details) == 0 {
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
			Terms:    details,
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
	return c.PrintResult(acceptDiskResult{node, details, true}, "%s goes on with the files that it finds now", node)
}
