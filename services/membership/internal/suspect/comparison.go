package suspect

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus/stream"
)

// This file compares the local replica of one stream with all others.

// Standing is how a node's replica of a stream compares with those of the other nodes.
type Standing struct {
	Own   History
	Peers []Peer // by name; those that have recent readings
	// Between is the strongest evidence that one of two peers lacks messages of the other.
	Between Evidence

	node string
}

// Peer is another node's replica of the stream.
type Peer struct {
	Node      string
	History   History
	HasMore   Evidence // that it has messages which the local replica lacks
	HasFewer  Evidence // that it lacks messages which the local replica has
	Trails    Evidence // that it lacks messages which the third replica has
	IsTrusted bool     // it is not damaged, and its node has no doubts about it
}

// Compare returns the standing of node's replica. all has the readings of each replica, by node. It does no I/O.
func Compare(node string, all map[string]History, e Expiry, isTrusted func(node string) bool) Standing {
	s := Standing{Own: all[node], node: node}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if h := all[name]; name != node {
			s.Peers = append(s.Peers, Peer{
				Node: name, History: h, HasMore: Lacks(s.Own, h, e), HasFewer: Lacks(h, s.Own, e), IsTrusted: isTrusted(name),
			})
		}
	}
	if len(s.Peers) == stream.Replicas-1 {
		a, b := &s.Peers[0], &s.Peers[1]
		a.Trails = Lacks(a.History, b.History, e)
		b.Trails = Lacks(b.History, a.History, e)
		if a.Trails != Unknown && b.Trails != Unknown {
			s.Between = max(a.Trails, b.Trails)
		}
	}
	return s
}

func (s Standing) any(is func(Peer) bool) bool { return slices.ContainsFunc(s.Peers, is) }

func (s Standing) all(is func(Peer) bool) bool { return !s.any(func(p Peer) bool { return !is(p) }) }

// Differs reports whether the local replica is likely to differ from another.
func (s Standing) Differs() bool {
	return s.any(func(p Peer) bool { return max(p.HasMore, p.HasFewer) >= Likely })
}

// HasUnknownPeer reports whether a replica that reports cannot be compared now, as during an election.
func (s Standing) HasUnknownPeer() bool {
	return s.any(func(p Peer) bool { return p.HasMore == Unknown })
}

// AreAllEqual reports whether all three replicas are known to have the same messages.
func (s Standing) AreAllEqual() bool {
	return len(s.Peers) == stream.Replicas-1 && s.all(func(p Peer) bool { return areEqual(s.Own, p.History) })
}

// IsUnsettled reports whether more readings will soon confirm or refute that the local replica lacks messages.
func (s Standing) IsUnsettled() bool {
	return s.any(func(p Peer) bool { return p.HasMore == Likely || p.HasMore == Certain })
}

// IsShort reports whether the local replica of a stream with this many replicas lacks messages that all others have. A single
// witness counts only in the long run, because a server that was killed may keep messages that nobody wants.
func (s Standing) IsShort(replicas int) bool {
	if len(s.Peers) != replicas-1 {
		return false
	}
	hasTwoWitnesses := replicas >= stream.Replicas && s.all(func(p Peer) bool { return p.HasMore >= Certain })
	hasLastingWitness := s.any(func(p Peer) bool { return p.IsTrusted && p.HasMore == Lasting }) &&
		s.all(func(p Peer) bool { return p.HasMore == Lasting || !p.IsTrusted })
	return hasTwoWitnesses || hasLastingWitness
}

// Fuller returns the peer that has all messages of the local replica and more, and so should lead in its place, or "". More is
// not always right, so that alone puts no replica in doubt.
func (s Standing) Fuller() string {
	for _, p := range s.Peers {
		isFuller := p.HasMore == Lasting || (p.HasMore == Certain && len(s.Peers) == 1)
		if isFuller && p.IsTrusted && p.HasFewer < Likely && p.Trails < Certain {
			return p.Node
		}
	}
	return ""
}

// FullestFirst sorts the nodes that may lead in place of a replica in doubt. They need no counts: after an empty start, a consumer
// can skip messages before any have arrived.
func (s Standing) FullestFirst(nodes []string) {
	trails := map[string]Evidence{}
	for _, p := range s.Peers {
		trails[p.Node] = p.Trails
	}
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(max(trails[a], Faint), max(trails[b], Faint)) })
}

// HasSurplus reports whether the local replica has long had messages that both others lack.
func (s Standing) HasSurplus() bool {
	return len(s.Peers) == stream.Replicas-1 && s.all(func(p Peer) bool { return p.HasFewer == Lasting })
}

// HasOnlyOlderMessages reports whether all extra messages of the local replica can be older than the first messages of the others.
//
// Healthy replicas can differ in this way. A server that was down while a program lowered a limit and raised it again may keep
// messages that the others have removed.
func (s Standing) HasOnlyOlderMessages() bool {
	own := s.Own.Newest()
	return s.all(func(p Peer) bool {
		other := p.History.Newest()
		older := other.FirstSeq - min(own.FirstSeq, other.FirstSeq)
		return other.removed() <= own.removed()+older
	})
}

// Lacking returns the sequence numbers among which the local replica lacks messages.
func (s Standing) Lacking() SeqRange {
	own := s.Own.Newest()
	lacking := SeqRange{First: max(own.FirstSeq, 1)}
	for _, p := range s.Peers {
		other := p.History.Newest()
		if p.HasMore < Likely {
			continue
		}
		lacking.First = min(lacking.First, max(other.FirstSeq, 1))
		lacksOnlyOldest := own.FirstSeq > other.FirstSeq && own.gaps() == 0 && own.LastSeq >= other.LastSeq
		if lacksOnlyOldest {
			lacking.Last = max(lacking.Last, own.FirstSeq-1)
		} else {
			lacking.Last = max(lacking.Last, own.LastSeq, other.LastSeq)
		}
	}
	return lacking
}

// SeqRange is a range of sequence numbers, including both ends.
type SeqRange struct{ First, Last uint64 }

// String returns what each replica holds.
func (s Standing) String() string {
	describe := func(node string, h History) string {
		return fmt.Sprintf("%s holds %d messages up to %d", node, h.Newest().Messages, h.Newest().LastSeq)
	}
	var parts []string
	if len(s.Own) > 0 {
		parts = append(parts, describe(s.node, s.Own))
	}
	for _, p := range s.Peers {
		parts = append(parts, describe(p.Node, p.History))
	}
	slices.Sort(parts)
	return strings.Join(parts, ", ")
}
