package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"unibus.internal/bus"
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
	if err := c.CheckConverted(ctx); err != nil {
		return err
	}
	if err := c.checkServerConf(ctx, node); err != nil {
		return err
	}

	// Some settings pass every check and still stop a server, so don't try an edit on one of the last two.
	if c.hasEditedLocalConf(node) && len(c.runningServers()) < len(c.LocalNodes()) {
		return bus.E(bus.Conflict, "nothing was stopped, because %s would load your edit of %s while another server is down", node, c.localConfFile(node)).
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

	var startErr error
	err = poll(ctx, func() error {
		if startErr = c.checkStartNotFailed(node); startErr != nil {
			return nil // stop polling; startErr is returned below
		}
		probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return monitor.Read(probeCtx, "/healthz?js-enabled-only=true", new(struct{})) // needs no quorum
	})
	if err != nil {
		return bus.E(bus.Unavailable, "%w", err).WithHint("read %s", c.logFile(node, NATSServer))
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

	server, wasStarted := c.state.Processes[processKey(node, NATSServer)]
	if !wasStarted || server.IsAlive() {
		return nil
	}
	return bus.E(bus.Unavailable, "%w", c.explainFailure(errors.New("nats-server of "+node+" exited"), node)).
		WithHint("read %s. If a setting has stopped the server, correct %s, and run the command again",
			c.logFile(node, NATSServer), c.localConfFile(node))
}
