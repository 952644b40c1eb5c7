package rollout

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/storefault"
)

// recoverResult is what RecoverStream prints.
type recoverResult struct {
	Node   string `json:"node"`
	Stream string `json:"stream"`
}

// RecoverStream tells a node that its stream need not wait for the node that does not respond. The two others then choose
// the better of their copies. It uses neither the API nor NATS, because no node may be serving.
func RecoverStream(ctx context.Context, c *term.Console, node, name string, o Options) error {
	g, err := newHealthGate(c, o)
	if err != nil {
		return err
	}
	h, err := g.host(node)
	if err != nil {
		return err
	}
	question := fmt.Sprintf("recover %s from two nodes? Data that only the third one has are lost, and the bus stops for a restart", name)
	if err := c.Confirm(question); err != nil {
		return err
	}
	if err := h.OverrideWait(ctx, name); err != nil {
		if storefault.NotWaiting.Matches(err) {
			return bus.E(bus.Conflict, "%s does not wait for another node to recover %s", node, name).WithHint("unibusctl cluster status")
		}
		return err
	}
	return c.PrintResult(recoverResult{node, name}, "the nodes recover %s within a minute; unibusctl cluster status shows the result", name)
}
