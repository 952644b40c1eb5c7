package node

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/appstream"
	"unibus.internal/services/membership/internal/emptystart"
)

// This file compares a replica that was made on an empty store with those of the other nodes.

// minCounts is how many counts of each replica a comparison needs. The nodes count at different moments, so it takes two of each to
// span a common one.
const minCounts = 2

func (n *Node) compareSuspectLocked(s emptystart.Suspect, now time.Time) emptystart.Comparison {
	key := countsKey(appstream.Replica{AppStream: bus.AppStream{Account: s.Account, Name: s.Name}, Group: s.Group.Name})
	isTrusted := func(node string) bool { return n.isTrustedLocked(node, s.ID()) }
	return compareSuspect(n.cfg.Node, s.Group.Leader, n.replicaHistoriesLocked(key, now), isTrusted)
}

// isTrustedLocked reports whether nothing is known against another node's replica of a stream.
func (n *Node) isTrustedLocked(node, id string) bool {
	start := n.recovery.peers[node].EmptyStart
	hasDoubts := start != nil && start.HasDoubts
	return !hasDoubts && !slices.Contains(n.unfitLeadersLocked(node), id)
}

// compareSuspect compares the replica of node with the others. It does no I/O.
func compareSuspect(node, leader string, all map[string]replicaHistory, isTrusted func(node string) bool) emptystart.Comparison {
	own := all[node].whileCurrent()
	c := emptystart.Comparison{
		IsCounted: len(all[node]) >= minCounts, IsCurrent: len(own) >= minCounts, IsLasting: len(own) == countsPerNode,
	}
	var others []replicaHistory
	for name, h := range all {
		if h = h.whileCurrent(); name == node || len(h) < minCounts {
			continue
		}
		p := emptystart.PeerReplica{FirstSeq: h[len(h)-1].FirstSeq, Leads: name == leader, IsTrusted: isTrusted(name)}
		if c.IsCurrent {
			p.HasMore = own.hasFewerThan(h)
			p.HasFewer = h.hasFewerThan(own)
			p.IsEqual = own.restsEqualTo(h)
		}
		c.IsLasting = c.IsLasting && len(h) == countsPerNode
		c.Peers = append(c.Peers, p)
		others = append(others, h)
	}
	c.PeersAgree = len(others) == minServingPeers && !others[0].hasFewerThan(others[1]) && !others[1].hasFewerThan(others[0])
	return c
}

func (h replicaHistory) whileCurrent() replicaHistory {
	return slices.DeleteFunc(slices.Clone(h), func(c replicaCounts) bool { return c.IsBehind })
}

// restsEqualTo reports whether the newest minCounts counts of both replicas are all the same.
func (h replicaHistory) restsEqualTo(other replicaHistory) bool {
	newest := h[len(h)-1]
	differs := func(c replicaCounts) bool {
		return c.Messages != newest.Messages || c.FirstSeq != newest.FirstSeq || c.LastSeq != newest.LastSeq
	}
	return !slices.ContainsFunc(slices.Concat(h[len(h)-minCounts:], other[len(other)-minCounts:]), differs)
}
