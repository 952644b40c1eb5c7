package emptystart

import "slices"

// Verdict says what a suspect needs.
type Verdict int

// The verdicts of Judge.
const (
	Undecided     Verdict = iota // counts are missing, or may yet change
	Whole                        // it has skipped nothing that another node still has
	Copying                      // it is prepared, and has not caught up
	Replace                      // it may lack messages, and can be copied again
	Disputed                     // it may lack messages, and so may the replica from which it would be copied
	Irreplaceable                // it may lack messages, and a restart would not help
)

// Comparison is what the counts of the last half minute say about a suspect.
type Comparison struct {
	Peers      []PeerReplica // those that were current often enough to be compared
	PeersAgree bool

	IsCounted  bool // this node has counted it often enough since it has all consumers
	IsCurrent  bool // and it was current then
	IsLasting  bool // all nodes have counted it for the whole time, so a difference is no accident of timing
	IsPrepared bool // see storecheck.EmptyStart
}

// PeerReplica is another node's replica of a suspect's stream.
type PeerReplica struct {
	FirstSeq  uint64
	Leads     bool
	IsTrusted bool // it is not damaged, and its node has no doubts from an empty start of its own

	// Compared with the suspect, if that is current:
	HasMore, HasFewer bool
	IsEqual           bool // both rest, and have the same counts
}

func (c Comparison) all(is func(PeerReplica) bool) bool {
	return !slices.ContainsFunc(c.Peers, func(p PeerReplica) bool { return !is(p) })
}

// isShort reports whether the suspect is seen to lack messages. One trusted replica speaks for it, because a server that was killed
// may keep messages that nobody wants.
func (c Comparison) isShort() bool {
	return slices.ContainsFunc(c.Peers, func(p PeerReplica) bool { return p.HasMore }) &&
		c.all(func(p PeerReplica) bool { return p.HasMore || !p.IsTrusted })
}

// Judge returns what a suspect needs. isRequested means that an operator has asked for a replacement. It does no I/O.
func Judge(s Suspect, c Comparison, isRequested bool) Verdict {
	if !c.IsCounted || s.isMoving() || len(c.Peers) != s.Config.Replicas-1 {
		return Undecided
	}
	// In a busy stream a small loss hides between the counts, so it takes more than their silence.
	isConsumed := s.LastDoubted == 0 || c.all(func(p PeerReplica) bool { return p.FirstSeq > s.LastDoubted })
	isEqual := c.all(func(p PeerReplica) bool { return p.IsEqual })
	isBeyondDoubt := c.IsPrepared || isConsumed || isEqual
	switch {
	case isBeyondDoubt && !c.IsCurrent:
		return Copying
	case isBeyondDoubt && !c.isShort():
		return Whole
	case isBeyondDoubt && !c.IsLasting:
		return Undecided
	case !s.IsReplaceable():
		return Irreplaceable
	case c.hasSafeSource(isRequested):
		return Replace
	}
	return Disputed
}

// hasSafeSource reports whether a new copy, which comes from the leader, has all that the suspect has.
func (c Comparison) hasSafeSource(isRequested bool) bool {
	i := slices.IndexFunc(c.Peers, func(p PeerReplica) bool { return p.Leads })
	if i < 0 || c.Peers[i].HasFewer {
		return false
	}
	if isRequested { // after two empty starts, only the third node has all messages
		return c.PeersAgree || c.Peers[i].IsTrusted
	}
	return c.PeersAgree && c.all(func(p PeerReplica) bool { return p.IsTrusted })
}
