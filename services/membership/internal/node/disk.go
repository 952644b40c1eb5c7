package node

import (
	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

// DiskFault returns the fault if this node's server must not start because its store's disk is missing or was swapped,
// and otherwise the zero value. The text mentions no stream names.
//
// It doesn't rely on the store check's report, because that systemd unit can't start while a mount in fstab is failing.
func (n *Node) DiskFault() bus.NodeFault {
	if n.cfg.StoreReport == "" {
		return bus.NodeFault{}
	}

	blocker := storecheck.DiskRecords(n.cfg.StoreReport).FindLocalBlocker()
	if blocker == nil {
		return bus.NodeFault{}
	}

	next := bus.Command("unibusctl cluster accept-disk %s", n.cfg.Node)
	return bus.NodeFault{Code: condition.DiskRefused, What: blocker.Summary() + ": " + next, Next: next}
}
