package copyprogress

// ReplicaID names one node's replica of a stream.
type ReplicaID struct{ Node, Stream string }

// Progress tells whether replicas that are being copied advance. A server also says that it is catching up while it has no leader
// to copy from, or fails at the same message again and again. The zero value is ready for use.
type Progress struct {
	highest map[ReplicaID]mark
}

type mark struct {
	serverID string
	lastSeq  uint64
}

// Advances notes the last sequence number of a replica, and reports whether that is beyond all that it has noted since the start of
// the server with this ID. A repair restarts the server, which then copies the replica from its beginning.
func (p *Progress) Advances(id ReplicaID, serverID string, lastSeq uint64) bool {
	if p.highest == nil {
		p.highest = map[ReplicaID]mark{}
	}
	before, isKnown := p.highest[id]
	if !isKnown || before.serverID != serverID {
		p.highest[id] = mark{serverID, lastSeq}
		return false
	}
	p.highest[id] = mark{serverID, max(before.lastSeq, lastSeq)}
	return lastSeq > before.lastSeq
}
