package suspect

import (
	"slices"
	"time"
)

// Verdict says what a suspect needs.
type Verdict int

// The verdicts of Judge.
const (
	Undecided     Verdict = iota // counts are missing, or may yet change
	Whole                        // it lacks nothing that another node still has
	Copying                      // it is prepared, and has not caught up
	Replace                      // it may lack messages, and can be copied again
	Disputed                     // it may lack messages, and so may the replica from which it would be copied
	Rewinds                      // it could be copied again, but a consumer would lose its position
	Irreplaceable                // it may lack messages, and a restart would not help
)

// repairDelay is how long a suspect may become whole without a restart, as when its consumers take the messages in doubt.
const repairDelay = 15 * time.Second

// Wish is what the node is to do where the counts leave a choice.
type Wish struct {
	IsRequested    bool // an operator has asked for a replacement
	KeepsPositions bool // the consumers have positions, unlike after an empty start
}

// Judge returns what a suspect needs. It does no I/O.
func Judge(s Suspect, c Standing, w Wish, now time.Time) Verdict {
	isComparable := func(p Peer) bool {
		return p.History.isCurrent() && (!c.Own.isCurrent() || min(p.HasMore, p.HasFewer) != Unknown)
	}
	if len(c.Own) == 0 || s.isMoving() || len(c.Peers) != s.Config.Replicas-1 || !c.all(isComparable) {
		return Undecided
	}
	// In a busy stream a small loss hides between the counts, so it takes more than their silence.
	isConsumed := s.LastDoubted == 0 || c.all(func(p Peer) bool { return p.History.Newest().FirstSeq > s.LastDoubted })
	isEqual := c.all(func(p Peer) bool { return areEqual(c.Own, p.History) })
	isBeyondDoubt := s.IsPrepared || isConsumed || isEqual
	switch {
	case isBeyondDoubt && !c.Own.isCurrent():
		return Copying
	case isBeyondDoubt && !c.looksShort():
		return Whole
	case isBeyondDoubt: // if it is found short, it is doubted anew
		return Undecided
	case !s.IsReplaceable():
		return Irreplaceable
	case now.Sub(s.Since) < repairDelay && !w.IsRequested:
		return Undecided
	case !c.hasSafeSource(s.Group.Leader, w.IsRequested):
		return Disputed
	case w.KeepsPositions && !w.IsRequested && s.HasLoneConsumer():
		return Rewinds
	}
	return Replace
}

// looksShort is IsShort with less evidence.
func (s Standing) looksShort() bool {
	return s.any(func(p Peer) bool { return p.HasMore >= Likely }) && s.all(func(p Peer) bool { return p.HasMore >= Likely || !p.IsTrusted })
}

// hasSafeSource reports whether a new copy, which comes from the leader, has all that the local replica has.
func (s Standing) hasSafeSource(leader string, isRequested bool) bool {
	i := slices.IndexFunc(s.Peers, func(p Peer) bool { return p.Node == leader })
	if i < 0 || s.Peers[i].HasFewer >= Likely {
		return false
	}
	peersAgree := s.Between == None || s.Between == Faint
	if isRequested { // if two replicas are short, only the third node has all messages
		return peersAgree || s.Peers[i].IsTrusted
	}
	return peersAgree && s.all(func(p Peer) bool { return p.IsTrusted })
}

// verdictTTL is how long a verdict is shown while the replicas cannot be compared, as during an election.
const verdictTTL = 15 * time.Second

// Remember stores a suspect's verdict, and returns the one to show, which may be the former one. Only the new one allows anything.
func (t *Tracker) Remember(id string, v Verdict, now time.Time) Verdict {
	s := t.Suspects[id]
	if v == Undecided && now.Sub(s.judgedAt) < verdictTTL {
		return s.verdict
	}
	s.verdict = v
	s.judgedAt = now
	t.Suspects[id] = s
	return v
}
