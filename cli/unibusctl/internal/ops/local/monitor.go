package local

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/sys"
)

// reportTimeout limits the time that a server may take to report its streams or settings.
const reportTimeout = 20 * time.Second

func monitorOf(n inventory.Node) (*sys.Monitor, error) {
	return sys.NewMonitor(loopbackURL("http", n.Ports.Monitor))
}

// RunningAppStreams asks node n's running nats-server for the streams in its application accounts.
func (c *Cluster) RunningAppStreams(ctx context.Context, n inventory.Node) ([]bus.AppStream, error) {
	monitor, err := monitorOf(n)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	streams, err := monitor.AppStreams(ctx)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot list the application streams on node %s: %w", n.Name, err).
			WithHint("%s", c.WithDir("unibusctl local status"))
	}
	return streams, nil
}

// ReadVarz asks node n's running nats-server for its VARZ.
func ReadVarz(ctx context.Context, n inventory.Node) (sys.Varz, error) {
	monitor, err := monitorOf(n)
	if err != nil {
		return sys.Varz{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return monitor.Varz(ctx)
}
