package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Restart stops the processes of one node, starts them again, and waits until its nats-server accepts connections. It
// does not wait until the node is healthy. It stops nothing if the server must not load its configuration.
func (c *Cluster) Restart(ctx context.Context, node string) error {
	err := c.withNode(ctx, node, func() error {
		if err := c.checkMayRestart(ctx, node); err != nil {
			return err
		}
		c.warnOfEmptiedStreams(ctx, node)
		return c.restartNode(ctx, node)
	})
	if err != nil {
		return err
	}
	return c.waitForServerStart(ctx, node)
}

// checkMayRestart returns an error if a node must not be stopped, because it might not start again.
func (c *Cluster) checkMayRestart(ctx context.Context, node string) error {
	if err := c.Conversion().CheckConverted(ctx); err != nil {
		return err
	}
	if err := c.ServerConfs().checkServerConf(ctx, node); err != nil {
		return err
	}

	// Some settings pass every check and still stop a server, so don't try an edit on one of the last two.
	if c.ServerConfs().HasEditedLocalConf(node) && len(c.RunningServers()) < len(c.LocalNodes()) {
		return bus.E(bus.Conflict, "nothing was stopped, because %s would load your edit of %s while another server is down", node, c.ServerConfs().localConfFile(node)).
			WithHint("undo the edit, or first start the other server: %s", bus.ShellLiteral(c.StartCommand()))
	}
	return nil
}

// waitForServerStart waits until a node's nats-server accepts connections. It fails immediately if the server exits, or
// if the disk or clock check keeps it stopped. The caller must not hold the cluster's lock, which a supervisor needs to
// start the server.
func (c *Cluster) waitForServerStart(ctx context.Context, node string) error {
	n, err := c.localNode(node)
	if err != nil {
		return err
	}
	monitor, err := monitorOf(n)
	if err != nil {
		return err
	}

	timeout := cmp.Or(c.Invoked().Timeout, healthyTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("nats-server of %s has not started within %s", node, timeout))
	defer cancel()

	checkFailed := func() error { return c.checkStartNotFailed(node) }
	startErr, err := pollUnlessFailed(ctx, checkFailed, func() error {
		probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return monitor.Read(probeCtx, "/healthz?js-enabled-only=true", new(struct{})) // needs no quorum
	})
	if err != nil {
		return bus.E(bus.Unavailable, "%w", err).WithHint("read %s", c.LogFile(node, NATSServer))
	}
	return startErr
}

// checkStartNotFailed returns an error if a node's nats-server has exited, or is kept stopped because of its disk or clock.
func (c *Cluster) checkStartNotFailed(node string) error {
	if err := c.LoadState(); err != nil {
		return err
	}
	if c.isHalted(node) { // a node that has stopped its server for a repair starts it again
		return cmp.Or(c.Store(node).checkDisk(), c.Store(node).checkClock())
	}

	server, wasStarted := c.state.Processes[ProcessKey(node, NATSServer)]
	if !wasStarted || server.IsAlive() {
		return nil
	}
	return bus.E(bus.Unavailable, "%w", c.ExplainFailure(errors.New("nats-server of "+node+" exited"), node)).
		WithHint("read %s. If a setting has stopped the server, correct %s, and run the command again",
			c.LogFile(node, NATSServer), c.ServerConfs().localConfFile(node))
}

// CheckRestart returns the named node, or an error if Restart would reject it.
func (c *Cluster) CheckRestart(ctx context.Context, node string) (inventory.Node, error) {
	if err := c.withNode(ctx, node, func() error { return c.checkMayRestart(ctx, node) }); err != nil {
		return inventory.Node{}, err
	}
	return c.localNode(node)
}

// RestartServices stops some of a node's services, and returns once they have been launched again. If another process
// is the supervisor, it launches them, so the caller must not hold the cluster's lock.
func (c *Cluster) RestartServices(ctx context.Context, node string, which []Service) error {
	var keys []string
	for _, s := range which {
		keys = append(keys, ProcessKey(node, s))
	}

	err := c.withNode(ctx, node, func() error {
		if err := c.stop(ctx, keys); err != nil {
			return err
		}
		if c.state.Supervisor.IsAlive() && c.state.Supervisor.PID != os.Getpid() {
			return c.startNode(node)
		}
		for _, s := range which {
			if err := c.start(node, s); err != nil {
				return err
			}
		}
		return errors.Join(c.writeDescription(), c.startRefusals[node])
	})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Invoked().Timeout, healthyTimeout))
	defer cancel()
	return Poll(ctx, func() error {
		if err := c.LoadState(); err != nil {
			return err
		}
		for _, key := range keys {
			if _, isLaunched := c.state.Processes[key]; !isLaunched {
				return bus.E(bus.Unavailable, "the supervisor has not started %s", key)
			}
		}
		return nil
	})
}
