package rollout

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/fence"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

const gatewayCheckTimeout = 8 * time.Second

// CheckGateways returns an error unless each named node's JetStream gateway works. That is the part of the membership
// service that authorizes JetStream calls in rooms, not a NATS gateway. From storage format level 8 on, a node without
// it stores no messages. nc must be connected to the NATS account CTRL.
func CheckGateways(ctx context.Context, nc *nats.Conn, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, gatewayCheckTimeout)
	defer cancel()

	// A request without a room only makes the gateway check that it could stop a room's deliveries.
	_, err := nodes.MapConcurrently(names, func(node string) (struct{}, error) { return struct{}{}, fence.Request(ctx, nc, node, "") })
	if err != nil {
		return bus.E(bus.Conflict, "every node needs the configuration of this release first: %w", err).
			WithHint("unibusctl cluster apply --programs")
	}
	return nil
}
