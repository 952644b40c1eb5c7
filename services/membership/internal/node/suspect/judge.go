package suspect

import (
	"slices"
	"time"
)

// Verdict says what a suspect needs.
type Verdict int

// The verdicts of Judge.
const (
	Undecided           Verdict = iota // counts are missing, or may yet change
	Complete                           // it isn't missing anything that a peer still has
	Copying                            // it is a safe copy that hasn't caught up yet
	Replace                            // it may be missing messages, and can be copied again
	NoSafeSource                       // it may be missing messages, and so may the replica that it would be copied from
	WouldRewindConsumer                // it could be copied again, but a consumer would lose its position
	Irreplaceable                      // it may be missing messages, and a restart wouldn't help
)

// repairDelay is how long a suspect gets to become complete without a restart. That happens, for example, when
// consumers finish the affected messages on the other replicas.
const repairDelay = 15 * time.Second

// JudgeOptions tell [Judge] what to prefer where the message counts leave a choice.
type JudgeOptions struct {
	IsRequested              bool // an operator has asked for a replacement
	ProtectConsumerPositions bool // consumers have positions that could be lost, which they don't after an empty start
}

// Judge decides what should happen to a suspect, which is a local replica that may be missing messages. comparison
// holds its recent message counts and those of its peers. Judge does no I/O.
//
// It first tries to clear the suspect, that is, to show that the original reason for suspicion is gone. A suspect that
// can't be cleared is replaced with a copy from the stream's leader, if that is safe.
func Judge(suspect Suspect, comparison Comparison, opts JudgeOptions, now time.Time) Verdict {
	// A peer can be compared once it has caught up with the stream. If the local replica has caught up too, there must
	// also be a result for both HasMore and HasFewer. Unknown is the lowest value, so min returns it if either has no
	// result.
	isComparable := func(p Peer) bool {
		return p.History.isCurrent() && (!comparison.Local.isCurrent() || min(p.HasMore, p.HasFewer) != Unknown)
	}

	// Don't judge without counts, while the stream is moving between nodes, or unless every peer can be compared.
	if len(comparison.Local) == 0 || suspect.isMoving() ||
		len(comparison.Peers) != suspect.Config.Replicas-1 || !comparison.allPeers(isComparable) {
		return Undecided
	}

	// In a busy stream a small loss can hide in the counts, so an absence of evidence doesn't clear a suspect. One of
	// three things must hold:
	//
	//   - IsSafeCopy: it is a new copy that had its settings and consumers before its first message.
	//   - hasNothingToRecover: only messages up to LastSuspectSeq are in question, and there are none (0), or the peers
	//     have removed them all.
	//   - isEqual: its counts equal those of every peer.
	hasNothingToRecover := suspect.LastSuspectSeq == 0 ||
		comparison.allPeers(func(p Peer) bool { return p.History.Newest().FirstSeq > suspect.LastSuspectSeq })
	isEqual := comparison.allPeers(func(p Peer) bool { return areEqual(comparison.Local, p.History) })
	isCleared := suspect.IsSafeCopy || hasNothingToRecover || isEqual

	switch {
	case isCleared && !comparison.Local.isCurrent(): // it only has to catch up with the stream
		return Copying
	case isCleared && !comparison.mayBeMissingMessages():
		return Complete
	case isCleared: // the counts hint at a new loss, so wait until that is confirmed or refuted
		return Undecided
	case !suspect.IsReplaceable(): // it is in memory, or doesn't have exactly three replicas
		return Irreplaceable
	case now.Sub(suspect.Since) < repairDelay && !opts.IsRequested: // the difference may still go away without a restart
		return Undecided
	case !comparison.hasSafeSource(suspect.Group.Leader, opts.IsRequested): // the peers may be missing messages too
		return NoSafeSource
	case opts.ProtectConsumerPositions && !opts.IsRequested && suspect.HasSingleReplicaConsumer(): // that consumer's position exists only here
		return WouldRewindConsumer
	}
	return Replace
}

// mayBeMissingMessages is like IsMissingMessages, but Likely evidence is enough.
func (c Comparison) mayBeMissingMessages() bool {
	return c.anyPeer(func(p Peer) bool { return p.HasMore >= Likely }) &&
		c.allPeers(func(p Peer) bool { return p.HasMore >= Likely || !p.IsTrusted })
}

// hasSafeSource reports whether the local replica can be discarded and copied again from leader without losing
// messages. Normally both peers must agree with each other, and neither may be suspected of damage. An operator's
// request (isRequested) relaxes that.
func (c Comparison) hasSafeSource(leader string, isRequested bool) bool {
	leaderIndex := slices.IndexFunc(c.Peers, func(p Peer) bool { return p.Node == leader })
	if leaderIndex < 0 || c.Peers[leaderIndex].HasFewer >= Likely { // the leader is unknown, or probably lacks messages that the local replica has
		return false
	}

	if c.HadForgottenConsumers && c.FullerPeer() == leader {
		return true
	}

	peersAgree := c.BetweenPeers == None || c.BetweenPeers == Faint // healthy replicas of a busy stream often differ faintly

	// On request, a trusted leader is enough. If two replicas are missing messages, the peers disagree, and only the
	// trusted one has them all.
	if isRequested {
		return peersAgree || c.Peers[leaderIndex].IsTrusted
	}
	return peersAgree && c.allPeers(func(p Peer) bool { return p.IsTrusted })
}

// verdictTTL is how long a verdict is shown while the replicas cannot be compared, as during an election.
const verdictTTL = 15 * time.Second

// RecordVerdict stores the new verdict on the suspect id, a local replica that may be missing messages. It returns the
// verdict to display, which is the new one, except that Undecided doesn't replace a verdict younger than verdictTTL.
// The result is for display only: act on the new verdict.
func (t *Tracker) RecordVerdict(id string, verdict Verdict, now time.Time) Verdict {
	suspect := t.Suspects[id]
	if verdict == Undecided && now.Sub(suspect.judgedAt) < verdictTTL {
		return suspect.verdict
	}

	suspect.verdict = verdict
	suspect.judgedAt = now
	t.Suspects[id] = suspect
	return verdict
}
