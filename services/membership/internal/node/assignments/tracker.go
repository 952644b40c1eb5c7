package assignments

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"
)

const (
	// summaryTTL is how long a peer's summary can be compared. The local listing may lag behind it by a few seconds.
	summaryTTL = 10 * time.Second
	idLen      = 8
)

// summary is what a node tells the others about its assignments.
type summary struct {
	Node   string `json:"node"`
	Index  uint64 `json:"index"`
	Digest uint64 `json:"digest"`
	// IDs lists the assignments at Index, in idLen bytes each. A node sends it only while it differs from a peer, so a
	// healthy cluster's summaries are small whatever its size.
	IDs    []byte `json:"ids,omitempty"`
	HasIDs bool   `json:"has_ids,omitempty"`
	Lacks  bool   `json:"lacks,omitempty"` // the node is missing assignments that a peer has

	receivedAt time.Time
}

// difference is the result of comparing the local assignments with a peer's at one index.
type difference struct {
	comparedAt time.Time // when the peer's summary arrived
	missing    []ID      // only the peer has these
	extra      []string  // the names of those that only this node has
}

func (d difference) isEmpty() bool { return len(d.missing)+len(d.extra) == 0 }

// peer is what is known about another node's assignments.
type peer struct {
	summaries []summary // the recent ones, oldest first
	lacks     bool      // as it last reported, however long ago
	// difference is kept until the next comparison, because a loss doesn't end when the peer that revealed it goes down.
	difference
	// unexplainedSince is when the digests began to differ without the peer's IDs showing how. It is zero otherwise.
	unexplainedSince time.Time
}

// tracker compares the local assignments with those of the other nodes.
type tracker struct {
	peers map[string]*peer
}

func newTracker() *tracker { return &tracker{peers: map[string]*peer{}} }

// receive stores a peer's summary until the local listing covers its index.
func (t *tracker) receive(s summary, now time.Time) {
	p := t.peers[s.Node]
	if p == nil {
		p = &peer{}
		t.peers[s.Node] = p
	}
	s.receivedAt = now
	p.summaries = append(p.summaries, s)
	p.lacks = s.Lacks
}

// compare compares the local listing with each peer's newest summary that it covers.
func (t *tracker) compare(local Listing, now time.Time) {
	for _, p := range t.peers {
		p.summaries = slices.DeleteFunc(p.summaries, func(s summary) bool { return now.Sub(s.receivedAt) >= summaryTTL })
		for i, s := range slices.Backward(p.summaries) {
			if local.covers(s.Index) {
				p.compare(local, s)
				p.summaries = slices.Delete(p.summaries, 0, i+1)
				break
			}
		}
		p.dropRecovered(local)
	}
}

func (p *peer) compare(local Listing, s summary) {
	if local.digestAt(s.Index) == s.Digest {
		p.difference = difference{comparedAt: s.receivedAt}
		p.unexplainedSince = time.Time{}
		return
	}
	if !s.HasIDs {
		if p.unexplainedSince.IsZero() {
			p.unexplainedSince = s.receivedAt
		}
		return
	}

	result := difference{comparedAt: s.receivedAt}
	onlyLocal := local.namesAt(s.Index)
	for ids := s.IDs; len(ids) >= idLen; ids = ids[idLen:] {
		id := ID(binary.LittleEndian.Uint64(ids))
		if _, exists := onlyLocal[id]; !exists {
			result.missing = append(result.missing, id)
		}
		delete(onlyLocal, id)
	}
	result.extra = slices.Sorted(maps.Values(onlyLocal))

	p.difference = result
	p.unexplainedSince = time.Time{}
}

// dropRecovered removes the missing assignments that this node has since got back, which matters if the peer is down.
func (p *peer) dropRecovered(local Listing) {
	if len(p.missing) == 0 {
		return
	}
	current := local.namesAt(local.Last)
	p.missing = slices.DeleteFunc(p.missing, func(id ID) bool { _, exists := current[id]; return exists })
}

// countMissing returns how many assignments this node lacks that some peer has.
func (t *tracker) countMissing() int {
	missing := map[ID]bool{}
	for _, p := range t.peers {
		for _, id := range p.missing {
			missing[id] = true
		}
	}
	return len(missing)
}

// hasLackingPeer reports whether a peer's last summary said that it is missing assignments.
func (t *tracker) hasLackingPeer() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(t.peers)), func(p *peer) bool { return p.lacks })
}

// differs reports whether the last comparison with any peer has found a difference.
func (t *tracker) differs() bool {
	for _, p := range t.peers {
		if !p.isEmpty() || !p.unexplainedSince.IsZero() {
			return true
		}
	}
	return false
}

// summarize returns this node's summary. It leaves out the IDs if they would take more than maxIDBytes.
func (t *tracker) summarize(node string, local Listing, maxIDBytes int) summary {
	s := summary{Node: node, Index: local.Last, Digest: local.digestAt(local.Last), Lacks: t.countMissing() > 0}
	if !t.differs() {
		return s
	}

	current := local.namesAt(local.Last)
	if len(current)*idLen > maxIDBytes {
		return s
	}
	s.HasIDs = true
	for id := range current {
		s.IDs = binary.LittleEndian.AppendUint64(s.IDs, uint64(id))
	}
	return s
}
