package local

import (
	"os/exec"
	"strings"

	"unibus.internal/bus"
)

// checkClock returns an error if the node's clock check has stopped its nats-server or prevented it from starting, and
// hasn't passed since.
func (s Store) checkClock() error {
	// "show-clock" prints why the clock check has failed, or nothing if it hasn't.
	var reason []byte
	if cmd, err := s.command("show-clock"); err == nil {
		reason, _ = exec.Command(cmd.Path, cmd.Args...).Output() // a failure leaves the reason empty
	}
	if len(reason) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "nats-server was not started on node %s, because the node's clock check failed. %s",
		s.node, strings.TrimSpace(string(reason))).
		WithHint("correct the clock, and the server starts automatically")
}

// isAwaitingResume reports whether unibus itself has stopped the node's nats-server, because of a disk or clock problem.
func (s Store) isAwaitingResume() bool {
	return s.cluster.isHalted(s.node) || s.checkClock() != nil
}
