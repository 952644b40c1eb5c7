package suspect

import (
	"slices"
	"time"
)

// This file tracks the comparison of all local replicas that follows an outage of this node or a peer.

// comparisonTimeout is how long a RejoinCheck waits for a replica that can't be compared and isn't copying messages.
const comparisonTimeout = 30 * time.Second

// RejoinCheck tracks which local replicas have been compared with their peers since a node rejoined the cluster.
type RejoinCheck struct {
	At time.Time // when the node rejoined

	isCompared  map[string]bool // by Key
	advancedAt  time.Time       // when a replica that isn't compared yet last copied messages
	unsettledAt time.Time       // when such a replica last appeared to be missing messages
}

// IsCompared advances the check that follows an outage, for the local replica with the given key. It reports whether
// the readings (message counts) since the rejoin at r.At are enough to tell if that replica is missing messages.
// expectedPeers is the number of peers that are expected to send readings.
//
// It updates r in two ways. It records signs of progress, which make the check wait longer before it times out. It also
// remembers a true result. Otherwise a busy stream would keep changing back to false, because about every third reading
// shows a slight loss by chance.
func (r *RejoinCheck) IsCompared(key string, comparison Comparison, expectedPeers int, expiry Expiry) bool {
	if r.isCompared[key] {
		return true
	}

	// The first sign of progress: the local replica is behind, but has gained messages between its last two readings.
	// To is when a reading ended.
	local := comparison.Local.since(r.At)
	if n := len(local); n >= 2 && local[n-1].IsBehind && local[n-1].LastSeq > local[n-2].LastSeq {
		r.advancedAt = local[n-1].To
	}

	// The second sign: a loss looks likely, and more readings will soon confirm or refute it.
	if comparison.IsUnsettled() {
		r.unsettledAt = comparison.Local.Newest().To
	}

	// Count the peers for which the answer is definite, whether it is yes or no. HasMore is the evidence that the peer
	// has messages that the local replica lacks. It grows from Faint through Likely and Certain to Lasting.
	conclusivePeers := 0
	for _, p := range comparison.Peers {
		switch peerHistory := p.History.since(r.At); {
		case len(peerHistory) == 0: // no readings since the rejoin
		case peerHistory.Newest().IsBehind: // it is catching up itself, so don't wait for it
			expectedPeers--
		case p.HasMore == Lasting, // yes, messages are missing
			p.HasMore < Likely && hasAllMessagesOf(local, peerHistory, expiry): // no, none are missing
			conclusivePeers++
		}
	}

	// Every expected peer must have given an answer, and at least one.
	if conclusivePeers < max(expectedPeers, 1) {
		return false
	}

	if r.isCompared == nil {
		r.isCompared = map[string]bool{}
	}
	r.isCompared[key] = true
	return true
}

// HasTimedOut reports whether the check should give up on the replicas that haven't been compared. It waits longer
// while a replica is still copying messages, or has recently appeared to be missing some.
func (r *RejoinCheck) HasTimedOut(now time.Time) bool {
	timeout := comparisonTimeout
	if now.Sub(r.unsettledAt) < maxSilence {
		timeout *= 3
	}
	return now.Sub(r.At) >= timeout && now.Sub(r.advancedAt) >= comparisonTimeout
}

// since returns the readings that began at or after the given time.
func (h History) since(at time.Time) History {
	i := slices.IndexFunc(h, func(r Reading) bool { return !r.From.Before(at) })
	if i < 0 {
		return nil
	}
	return h[i:]
}

// hasAllMessagesOf reports whether the local replica has caught up with the peer, and has kept all the messages that
// the peer has. local and peer are readings of each replica's counts, oldest first, and peer must not be empty. expiry
// has the stream's settings that remove messages over time.
func hasAllMessagesOf(local, peer History, expiry Expiry) bool {
	// Ignore the local readings from before the replica had caught up with the peer's first reading. At least one must
	// remain, and the newest must not be behind.
	local = slices.DeleteFunc(slices.Clone(local), func(r Reading) bool {
		return r.LastSeq < peer[0].LastSeq || r.Applied < peer[0].Applied
	})
	if !local.isCurrent() {
		return false
	}

	localNewest, peerNewest := local.Newest(), peer.Newest()
	hasSameCounts := localNewest.Messages == peerNewest.Messages && localNewest.FirstSeq == peerNewest.FirstSeq &&
		localNewest.LastSeq == peerNewest.LastSeq
	return hasSameCounts || LossEvidence(local, peer, expiry) == None
}
