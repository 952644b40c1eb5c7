package node

import (
	"unibus.internal/bus"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
)

// DiskFault returns why this node's server must not start on the files that it finds, or the zero value. It names no stream.
//
// It does not rely on the report of the store check, whose unit cannot start while a mount of fstab fails.
func (n *Node) DiskFault() bus.NodeFault {
	if n.cfg.StoreReport == "" {
		return bus.NodeFault{}
	}
	refusal := storecheck.DiskRecords(n.cfg.StoreReport).FindLocalBlocker()
	if refusal == nil {
		return bus.NodeFault{}
	}
	next := bus.Command(condition.AcceptDiskCommand+" %s", n.cfg.Node)
	return bus.NodeFault{Code: condition.DiskRefused, What: refusal.Summary() + ": " + next, Next: next}
}
