package suspect

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// This file compares the local replica of one stream with all others.

// Comparison describes how the message counts of this node's replica of a stream compare with those of its peers.
type Comparison struct {
	Local History
	Peers []Peer // the peers that have recent readings, sorted by name
	// BetweenPeers is the strongest evidence that either peer is missing messages that the other peer has.
	BetweenPeers Evidence
	// HadForgottenConsumers means that this is an interest stream on a node that recently lacked consumers. That explains
	// a loss, so one fuller peer is enough to confirm and repair it, even if the third replica has the same loss.
	HadForgottenConsumers bool

	localNode string
}

// Peer is another node's replica of the stream.
type Peer struct {
	Node            string
	History         History
	HasMore         Evidence // evidence that the peer has messages that the local replica is missing
	HasFewer        Evidence // evidence that the peer is missing messages that the local replica has
	TrailsOtherPeer Evidence // evidence that the peer is missing messages that the other peer has
	IsTrusted       bool     // the peer's replica is neither corrupt nor a suspect
}

// Compare compares the replica of a stream on node (the local node) with each peer's, to find out which are missing
// messages. historyByNode holds the recent message counts of every replica. isTrusted is called with the name of each
// peer. Compare does no I/O.
func Compare(node string, historyByNode map[string]History, expiry Expiry, isTrusted func(node string) bool) Comparison {
	comparison := Comparison{Local: historyByNode[node], localNode: node}
	for _, name := range slices.Sorted(maps.Keys(historyByNode)) {
		if history := historyByNode[name]; name != node {
			comparison.Peers = append(comparison.Peers, Peer{
				Node: name, History: history,
				HasMore: LossEvidence(comparison.Local, history, expiry), HasFewer: LossEvidence(history, comparison.Local, expiry),
				IsTrusted: isTrusted(name),
			})
		}
	}

	// If both peers have readings, compare them with each other too.
	if len(comparison.Peers) == stream.Replicas-1 {
		a, b := &comparison.Peers[0], &comparison.Peers[1]
		a.TrailsOtherPeer = LossEvidence(a.History, b.History, expiry)
		b.TrailsOtherPeer = LossEvidence(b.History, a.History, expiry)
		if a.TrailsOtherPeer != Unknown && b.TrailsOtherPeer != Unknown {
			comparison.BetweenPeers = max(a.TrailsOtherPeer, b.TrailsOtherPeer)
		}
	}

	return comparison
}

func (c Comparison) anyPeer(matches func(Peer) bool) bool {
	return slices.ContainsFunc(c.Peers, matches)
}

func (c Comparison) allPeers(matches func(Peer) bool) bool {
	return !c.anyPeer(func(p Peer) bool { return !matches(p) })
}

// Differs reports whether the local replica is likely to differ from another.
func (c Comparison) Differs() bool {
	return c.anyPeer(func(p Peer) bool { return max(p.HasMore, p.HasFewer) >= Likely })
}

// HasUnknownPeer reports whether a peer has recent readings but can't be compared at the moment, as during an election.
func (c Comparison) HasUnknownPeer() bool {
	return c.anyPeer(func(p Peer) bool { return p.HasMore == Unknown })
}

// AreAllEqual reports whether all three replicas are known to have the same messages.
func (c Comparison) AreAllEqual() bool {
	return len(c.Peers) == stream.Replicas-1 && c.allPeers(func(p Peer) bool { return areEqual(c.Local, p.History) })
}

// IsUnsettled reports whether more readings will soon confirm or refute that the local replica is missing messages.
func (c Comparison) IsUnsettled() bool {
	return c.anyPeer(func(p Peer) bool { return p.HasMore == Likely || p.HasMore == Certain })
}

// IsMissingMessages reports whether the local replica is missing messages that its peers have. replicaCount is the
// stream's configured number of replicas. The result is false unless every peer has recent message counts.
//
// A peer's HasMore is the evidence that it has messages that the local replica lacks. The two highest levels are
// Certain (seen for 4 seconds) and, above that, Lasting (seen for 15 seconds). A peer is trusted if its own replica has
// no known problem.
func (c Comparison) IsMissingMessages(replicaCount int) bool {
	if len(c.Peers) != replicaCount-1 {
		return false
	}

	// If two peers both have more, Certain evidence is enough.
	bothPeersHaveMore := replicaCount >= stream.Replicas && c.allPeers(func(p Peer) bool { return p.HasMore >= Certain })

	// Otherwise, go by the trusted peers: there must be at least one, and each must have Lasting evidence. One peer
	// needs that longer time, because a server that was killed may for a while keep extra messages that no consumer
	// wants.
	trustedPeersStillHaveMore := c.anyPeer(func(p Peer) bool { return p.IsTrusted && p.HasMore == Lasting }) &&
		c.allPeers(func(p Peer) bool { return p.HasMore == Lasting || !p.IsTrusted })
	return bothPeersHaveMore || trustedPeersStillHaveMore || (c.HadForgottenConsumers && c.FullerPeer() != "")
}

// FullerPeer returns a peer that has all of the local replica's messages and more, and so should lead the stream
// instead. It returns "" if there is none. Extra messages aren't always correct, so a fuller peer alone doesn't show
// that the local replica needs a repair.
//
// The evidence for a difference between two replicas grows from Likely through Certain to Lasting as the difference
// persists.
func (c Comparison) FullerPeer() string {
	for _, p := range c.Peers {
		// With two peers, wait for Lasting evidence. With only one, Certain is enough.
		hasMoreMessages := p.HasMore == Lasting || (p.HasMore == Certain && len(c.Peers) == 1)
		if hasMoreMessages &&
			p.IsTrusted && // its replica has no known problem
			p.HasFewer < Likely && // it seems to have every local message
			p.TrailsOtherPeer < Certain { // it isn't clearly missing messages that the other peer has
			return p.Node
		}
	}
	return ""
}

// IsCatchingUp reports whether the newest counts show that the replica on a peer isn't current, and hasn't reached the
// end of the local one. IsBehind alone isn't enough, because every replica has it during an election.
func (c Comparison) IsCatchingUp(node string) bool {
	return len(c.Local) > 0 && c.anyPeer(func(p Peer) bool {
		return p.Node == node && p.History.Newest().IsBehind && p.History.Newest().LastSeq < c.Local.Newest().LastSeq
	})
}

// SortFullestFirst sorts the candidates for taking over a stream's leadership from this node, best first. A node goes
// last if it is likely to be missing messages that the other peer has. Otherwise the order is kept.
//
// A node whose message counts haven't arrived yet ranks as complete. The handover can't wait for counts: if this node
// started with an empty store, its consumers may already be skipping messages.
func (c Comparison) SortFullestFirst(nodes []string) {
	// Collect the evidence that each node is missing messages. A node without counts has no entry, and so gets Unknown.
	lossEvidence := map[string]Evidence{}
	for _, p := range c.Peers {
		lossEvidence[p.Node] = p.TrailsOtherPeer
	}

	// The lowest levels are Unknown, None and Faint, and healthy replicas show all three. Raise them to Faint, so that
	// they rank the same.
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(max(lossEvidence[a], Faint), max(lossEvidence[b], Faint)) })
}

// HasSurplus reports whether there is lasting evidence that the local replica has messages that both peers are missing.
func (c Comparison) HasSurplus() bool {
	return len(c.Peers) == stream.Replicas-1 && c.allPeers(func(p Peer) bool { return p.HasFewer == Lasting })
}

// HasOnlyOlderMessages reports whether the messages that the local replica has, and a peer lacks, could all be older
// than that peer's first message. This must hold for every peer.
//
// Healthy replicas can differ in this way. A server that was down while an application lowered a limit and raised it
// again may keep messages that its peers have removed.
func (c Comparison) HasOnlyOlderMessages() bool {
	local := c.Local.Newest()
	return c.allPeers(func(p Peer) bool {
		peer := p.History.Newest()

		// The number of extra local messages is the peer's removedCount minus the local one. The test below says "extra
		// messages <= maxOlderMessages", without an unsigned subtraction.
		//
		// For example, if the local replica starts at 10 and the peer at 15, then 5 extra messages can be older ones
		// (10 to 14). A sixth must lie in the peer's own range.
		maxOlderMessages := peer.FirstSeq - min(local.FirstSeq, peer.FirstSeq)
		return peer.removedCount() <= local.removedCount()+maxOlderMessages
	})
}

// MissingRange returns a range of sequence numbers that covers the messages that the local replica is missing. Counts
// don't identify single messages, so the range may include others. Last is 0 if no peer is likely to have more.
func (c Comparison) MissingRange() SeqRange {
	local := c.Local.Newest()
	missing := SeqRange{First: max(local.FirstSeq, 1)}

	for _, p := range c.Peers {
		peer := p.History.Newest()
		if p.HasMore < Likely {
			continue
		}

		missing.First = min(missing.First, max(peer.FirstSeq, 1))

		// If the local replica merely starts later, only the messages before its first are missing. Otherwise they
		// could be anywhere.
		lacksOnlyOldest := local.FirstSeq > peer.FirstSeq && local.gapCount() == 0 && local.LastSeq >= peer.LastSeq
		if lacksOnlyOldest {
			missing.Last = max(missing.Last, local.FirstSeq-1)
		} else {
			missing.Last = max(missing.Last, local.LastSeq, peer.LastSeq)
		}
	}
	return missing
}

// SeqRange is a range of sequence numbers, including both ends.
type SeqRange struct{ First, Last uint64 }

// String describes how many messages each replica holds, for logs and warnings.
func (c Comparison) String() string {
	describe := func(node string, h History) string {
		return fmt.Sprintf("%s holds %s up to %d", node, wording.Pluralize(h.Newest().Messages, "message"), h.Newest().LastSeq)
	}

	var parts []string
	if len(c.Local) > 0 {
		parts = append(parts, describe(c.localNode, c.Local))
	}
	for _, p := range c.Peers {
		parts = append(parts, describe(p.Node, p.History))
	}

	slices.Sort(parts)
	return strings.Join(parts, ", ")
}
