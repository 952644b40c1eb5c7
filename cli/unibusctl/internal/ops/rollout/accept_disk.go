package rollout

import (
	"context"
	"fmt"

	"unibus.internal/cli/unibusctl/internal/term"
)

// acceptDiskResult is what AcceptDisk prints.
type acceptDiskResult struct {
	Node    string   `json:"node"`
	Details []string `json:"details"` // why its server did not start
	Done    bool     `json:"done"`    // false: there was nothing to accept
}

// AcceptDisk shows why a node refuses its store, and after a confirmation lets its server start on the files that it finds. It uses
// neither the API nor NATS, because no node may be serving.
func AcceptDisk(ctx context.Context, c *term.Console, node string, o Options) error {
	g, err := newHealthGate(c, o)
	if err != nil {
		return err
	}
	h, err := g.host(node)
	if err != nil {
		return err
	}
	details, err := h.DescribeDisk(ctx)
	if err != nil {
		return err
	}
	if len(details) == 0 {
		return c.PrintResult(acceptDiskResult{Node: node, Details: []string{}}, "%s has its disk: nothing was changed", node)
	}
	for _, line := range details {
		c.Infof("%s", line)
	}
	if err := c.Confirm(fmt.Sprintf("let %s go on with the files that it finds now?", node)); err != nil {
		return err
	}
	if err := h.AcceptDisk(ctx); err != nil {
		return err
	}
	c.Infof("Next, when %s serves again: unibusctl cluster check --deep", node)
	return c.PrintResult(acceptDiskResult{node, details, true}, "%s goes on with the files that it finds now", node)
}
