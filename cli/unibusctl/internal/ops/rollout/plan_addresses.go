package rollout

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
)

// isReaddressed reports whether a node's row in the inventory has changed, and its server can't be reached at the new
// address. That is expected while it still presents a certificate for its old address, so the plan restarts the node
// instead of skipping it.
func (f clusterFacts) isReaddressed(n NodeFacts) bool {
	return n.Err == nil && !n.Joins && !n.isAnswering() && slices.ContainsFunc(f.Changes, func(c applied.Change) bool {
		return c.Item == applied.Node.Item(n.Host.Name) && c.Effect == applied.Alters
	})
}

// checkAddresses rejects a plan that moves several servers to new addresses in one run. The first server to restart
// would look for the others at addresses on which they don't listen yet.
func (f clusterFacts) checkAddresses() error {
	var moving []string
	for _, n := range f.Nodes {
		// A node is moving if this run issues certificates for new addresses, and restarts its server. There are two
		// reasons for such a restart.
		if n.HasNewAddresses &&
			(n.Trial.WhyRestart != "" || // a test of the new configuration has shown that a reload can't apply it
				f.isReaddressed(n)) { // the server doesn't answer at its new address yet
			moving = append(moving, n.Host.Name)
		}
	}

	if len(moving) < 2 {
		return nil
	}
	return bus.E(bus.Conflict, "cannot change the addresses of %s in one run, because the nodes could lose contact", strings.Join(moving, " and ")).
		WithHint("change one node's row in %s at a time, and apply each change", f.inventory.Path)
}
