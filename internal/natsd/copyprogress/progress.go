package copyprogress

// ReplicaID names one node's replica of a stream.
type ReplicaID struct{ Node, Stream string }

// Progress detects whether replicas that are being copied actually advance. A server's own report isn't enough: it also
// claims to be catching up while it has no leader to copy from, or keeps failing at the same message. The zero value is
// ready for use.
type Progress struct {
	highest map[ReplicaID]highWaterMark
}

type highWaterMark struct {
	serverID string
	lastSeq  uint64
}

// Advances records a replica's last sequence number, and reports whether it is higher than any recorded before for this
// server ID. The first call for a replica and server ID only sets the baseline, and returns false.
func (p *Progress) Advances(id ReplicaID, serverID string, lastSeq uint64) bool {
	if p.highest == nil {
		p.highest = map[ReplicaID]highWaterMark{}
	}

	previous, isKnown := p.highest[id]

	// The ID changes when the server restarts. A repair restarts the server, which then copies the replica from the
	// beginning.
	if !isKnown || previous.serverID != serverID {
		p.highest[id] = highWaterMark{serverID, lastSeq}
		return false
	}

	p.highest[id] = highWaterMark{serverID, max(previous.lastSeq, lastSeq)}
	return lastSeq > previous.lastSeq
}
