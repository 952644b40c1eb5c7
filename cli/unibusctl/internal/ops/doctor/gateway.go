package doctor

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus/admin"
	"unibus.internal/bus/fence"
	"unibus.internal/bus/stream"
)

const gatewayTimeout = 5 * time.Second

// checkGateways checks that each node's JetStream gateway has its key, and that the node's nats-server has the subject
// mappings that route requests to the gateway.
func (c *checker) checkGateways(ctx context.Context, live *admin.Live) {
	if live.View.Level() < stream.Level8 { // below level 8, cluster rollout finish checks the gateways
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(gatewayTimeout))
	defer cancel()
	c.forEachNode(func(n *targetNode) {
		err := fence.Request(ctx, live.Conn, n.name, "")
		if err != nil && ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", err, ctx.Err())
		}
		c.addResult(n.name, "gateway", "journalctl -u unibus-membership, on the node; unibusctl deploy plan",
			"its server accepts its key, and has the mappings", err)
	})
}
