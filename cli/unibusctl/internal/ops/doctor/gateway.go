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

// checkGateways checks that each node's gateway (the unibus service that authorizes JetStream calls in rooms) has a key
// that its server accepts, and that the server has the subject mappings that route requests to it.
func (c *checker) checkGateways(ctx context.Context, live *admin.Live) {
	if live.View.Level() < stream.Level8 { // below storage format level 8, "cluster rollout finish" checks the gateways
		return
	}

	ctx, cancel := context.WithTimeout(ctx, c.stepTimeout(gatewayTimeout))
	defer cancel()
	c.forEachNode(func(n *targetNode) {
		// A fence request normally concerns one room. With an empty room ID it changes nothing, and the gateway only
		// tests itself.
		err := fence.Request(ctx, live.Conn, n.name, "")
		if err != nil && ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", err, ctx.Err())
		}
		c.addResult(n.name, "gateway", "journalctl -u unibus-membership, on the node; unibusctl deploy plan",
			"its server accepts its key, and has the mappings", err)
	})
}
