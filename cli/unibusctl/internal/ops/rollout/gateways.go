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

// CheckGateways returns an error unless the JetStream gateway of each named node is able to work. From storage level 8 on, a
// node without a working gateway stores no messages. nc is a connection to the NATS account CTRL.
func CheckGateways(ctx context.Context, nc *nats.Conn, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, gatewayCheckTimeout)
	defer cancel()
	_, err := nodes.MapConcurrently(names, func(node string) (struct{}, error) { return struct{}{}, fence.Request(ctx, nc, node, "") })
	if err != nil {
		return bus.E(bus.Conflict, "every node needs the configuration of this release first: %w", err).
			WithHint("unibusctl cluster apply --programs")
	}
	return nil
}
