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

// Judge decides what should happen to a suspect, a local replica that may be missing messages, given its comparison
// with the peers' replicas. It does no I/O.
func Judge(suspect Suspect, comparison Comparison, opts JudgeOptions, now time.Time) Verdict {
	// A peer can be compared if it is caught up. If the local replica is caught up too, neither direction of the
	// comparison may still be Unknown, the lowest level of evidence.
	isComparable := func(p Peer) bool {
		return p.History.isCurrent() && (!comparison.Local.isCurrent() || min(p.HasMore, p.HasFewer) != Unknown)
	}

	// Don't judge without counts, while the stream is moving between nodes, or unless every peer can be compared.
	if len(comparison.Local) == 0 || suspect.isMoving() ||
		len(comparison.Peers) != suspect.Config.Replicas-1 || !comparison.allPeers(isComparable) {
		return Undecided
	}

	// In a busy stream a small loss can hide in the counts, so clearing a suspect takes more than an absence of
	// evidence. One of three things must hold: it is a new copy that was set up before its first message, the peers no
	// longer have any message that it may be missing, or the counts are equal.
	isConsumed := suspect.LastSuspectSeq == 0 ||
		comparison.allPeers(func(p Peer) bool { return p.History.Newest().FirstSeq > suspect.LastSuspectSeq })
	isEqual := comparison.allPeers(func(p Peer) bool { return areEqual(comparison.Local, p.History) })
	isCleared := suspect.IsSafeCopy || isConsumed || isEqual

	switch {
	case isCleared && !comparison.Local.isCurrent():
		return Copying
	case isCleared && !comparison.mayBeMissingMessages():
		return Complete
	case isCleared: // if a loss is confirmed, the replica is marked as a suspect again
		return Undecided
	case !suspect.IsReplaceable():
		return Irreplaceable
	case now.Sub(suspect.Since) < repairDelay && !opts.IsRequested:
		return Undecided
	case !comparison.hasSafeSource(suspect.Group.Leader, opts.IsRequested):
		return NoSafeSource
	case opts.ProtectConsumerPositions && !opts.IsRequested && suspect.HasSingleReplicaConsumer():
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
