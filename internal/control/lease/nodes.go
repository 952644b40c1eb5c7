package lease

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// Nodes returns the names of all nodes to which users may be connected. A node is listed until an operator removes it, even if
// it is down or has no replica of the users stream (as in a cluster of more than three). Nodes returns a bus.Unavailable error
// if the name of a node is unknown.
func (v *View) Nodes(ctx context.Context) ([]string, error) {
	peers, err := stream.Peers(ctx, v.cfg.Conn)
	if err != nil {
		return nil, err
	}
	members, err := sys.RequestMembers(ctx, v.cfg.Conn, len(peers))
	if err != nil {
		return nil, bus.E(bus.Unavailable, "the servers do not list the nodes: %w", err)
	}

	// Also include any node whose services still hold a lease.
	v.mu.RLock()
	defer v.mu.RUnlock()
	now := v.cfg.Now()
	return requiredNodes(peers, members, v.holders.filter(func(h *holderState) bool { return h.leaseLeftAt(now) > 0 }))
}

// OnNode reports whether h is the auth or membership service, in which case h.Node names a node of the cluster.
func (h Holder) OnNode() bool { return h.Service == "authcallout" || h.Service == "membership" }

// requiredNodes returns the nodes that must confirm a change: the members of the cluster, and any removed node whose
// services still hold a lease. peers are the nodes with a replica of the users stream. It returns an error if the name
// of some member is unknown.
func requiredNodes(peers []string, members sys.Members, leaseHolders []Holder) ([]string, error) {
	nodes := slices.Concat(peers, members.Names)
	for _, h := range leaseHolders {
		if h.OnNode() {
			nodes = append(nodes, h.Node)
		}
	}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)

	if len(nodes) < members.Size {
		return nil, bus.E(bus.Unavailable,
			"the cluster has %d nodes, and only %d are known by name until it has a leader again", members.Size, len(nodes)).
			WithHint("unibusctl cluster status")
	}
	return nodes, nil
}
