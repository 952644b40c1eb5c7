package local

import (
	"os/exec"
	"strings"

	"unibus.internal/bus"
)

// checkClock returns an error if the clock guard has stopped or refused the server of a node, and has not admitted it since.
func (c *Cluster) checkClock(node string) error {
	var reason []byte
	if cmd, err := c.storeCommand(node, "show-clock"); err == nil {
		reason, _ = exec.Command(cmd.path, cmd.args...).Output() // an earlier release has no such guard
	}
	if len(reason) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "nats-server was not started on node %s, because the node's clock check failed. %s",
		node, strings.TrimSpace(string(reason))).
		WithHint("correct the clock, and the server starts automatically")
}

// isAwaitingResume reports whether unibus itself has stopped the server of a node.
func (c *Cluster) isAwaitingResume(node string) bool {
	return c.isHalted(node) || c.checkClock(node) != nil
}
