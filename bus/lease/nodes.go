package lease

import (
	"context"
	"errors"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// Nodes returns the names of all nodes to which users may be connected, dead ones included. A
// node counts until an operator removes it, also one without a replica of the users, as in a
// cluster of more than three. The error is Unavailable if a name is unknown.
func (v *View) Nodes(ctx context.Context) ([]string, error) {
	peers, err := stream.Peers(ctx, v.cfg.Conn)
	if err != nil {
		return nil, err
	}
	members, err := sys.RequestMembers(ctx, v.cfg.Conn, len(peers))
	v.mu.RLock()
	defer v.mu.RUnlock()
	switch {
	case errors.Is(err, sys.ErrNoMembers): // until the upgrade has reached the servers
		return v.holders.withServiceNodes(peers), nil
	case err != nil:
		return nil, bus.E(bus.Unavailable, "the servers do not list the nodes: %w", err)
	}
	now := v.cfg.Now()
	return requiredNodes(peers, members, v.holders.filter(func(h *holderState) bool { return h.leaseLeftAt(now) > 0 }))
}

// OnNode reports whether the holder is a service, whose Node is a node of the cluster.
func (h Holder) OnNode() bool { return h.Service == "authcallout" || h.Service == "membership" }

// requiredNodes returns the nodes that must confirm a change: the members of the cluster, and any
// removed node whose services still hold a lease. peers are the nodes with a replica of the users
// stream.
func requiredNodes(peers []string, members sys.Members, deciding []Holder) ([]string, error) {
	nodes := slices.Concat(peers, members.Names)
	for _, h := range deciding {
		if h.OnNode() {
			nodes = append(nodes, h.Node)
		}
	}
	slices.Sort(nodes)
	if nodes = slices.Compact(nodes); len(nodes) < members.Size {
		return nil, bus.E(bus.Unavailable,
			"the cluster has %d nodes, and only %d are known by name until it has a leader again", members.Size, len(nodes)).
			WithHint("unibusctl cluster status")
	}
	return nodes, nil
}

// withServiceNodes extends peers, the nodes with replicas, by the other nodes that run services
// whose barriers have not expired. With too few peers it adds none, because a node has just been
// removed and its barriers are still in the stream.
func (hs holderSet) withServiceNodes(peers []string) []string {
	if len(peers) < stream.Replicas {
		return peers
	}
	for _, h := range hs.filter(func(*holderState) bool { return true }) {
		if h.OnNode() && !slices.Contains(peers, h.Node) {
			peers = append(peers, h.Node)
		}
	}
	return peers
}
