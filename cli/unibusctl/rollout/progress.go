package rollout

// progress tells whether replicas that are being copied advance. A server also says that it is catching up while it has no leader
// to copy from, or fails at the same message again and again. The zero value is ready for use.
type progress struct {
	highest map[replicaID]uint64
}

// replicaID names one node's replica of a stream.
type replicaID struct{ node, stream string }

// advances notes the last sequence number of a replica, and reports whether that is beyond all that it has noted before.
func (p *progress) advances(id replicaID, lastSeq uint64) bool {
	if p.highest == nil {
		p.highest = map[replicaID]uint64{}
	}
	before, isKnown := p.highest[id]
	p.highest[id] = max(before, lastSeq)
	return isKnown && lastSeq > before
}
