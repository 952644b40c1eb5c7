package gate

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/natsd/copyprogress"
)

// This file lets a wait last for as long as a node needs to copy replicas from its peers. Only the messages that
// existed when the wait began count, so that an application can't prolong it by writing or creating streams.

// NewNodeTimeout is the default limit on waiting for a node that started with an empty store. It restarts whenever the
// node makes progress in copying replicas.
const NewNodeTimeout = 10 * time.Minute

// WithWaitTimeout returns the context for a wait. If o.GateTimeout is set, that is a fixed limit. Otherwise, the
// context is canceled once stallLimit has passed without any progress being reported for it.
func (o Options) WithWaitTimeout(parent context.Context, stallLimit time.Duration) (context.Context, context.CancelFunc) {
	if o.GateTimeout > 0 {
		return context.WithTimeout(parent, o.GateTimeout)
	}
	return longwork.WithLimit(parent, stallLimit)
}

// copyWait tracks the progress of lagging replicas from one poll of the servers to the next. Each stream has a target,
// which is its last sequence when the wait began.
type copyWait struct {
	targetSeqs          map[string]uint64 // by the stream's Raft group
	addTargetsUntil     time.Time         // streams that appear later get no target
	progress            copyprogress.Progress
	isPending           map[copyprogress.ReplicaID]bool // for lagging replicas with a target: true until they have been current once
	hasReceivedMessages map[copyprogress.ReplicaID]bool // the replicas that have received messages during the wait

	lastCopiedAt   time.Time // when a copy last received messages, or lastProgressAt if that is later
	lastProgressAt time.Time // when a replica last came closer to its target or became current; at first, the start
}

func newCopyWait(now time.Time) *copyWait {
	return &copyWait{
		targetSeqs: map[string]uint64{}, addTargetsUntil: now.Add(DefaultStallTimeout), lastCopiedAt: now, lastProgressAt: now,
		isPending: map[copyprogress.ReplicaID]bool{}, hasReceivedMessages: map[copyprogress.ReplicaID]bool{},
	}
}

// recordTargets sets the target of each stream that has none yet: the sequence that lagging replicas must reach, which
// is that of the stream's most advanced replica. Servers that are starting don't list all streams at once, so later
// polls may add targets, until w.addTargetsUntil.
func (w *copyWait) recordTargets(positions copyprogress.Positions, now time.Time) {
	if !now.Before(w.addTargetsUntil) {
		return
	}

	highestSeqs := map[string]uint64{}
	for node := range positions {
		for _, goal := range positions.Goals(node) {
			highestSeqs[goal.Group] = max(highestSeqs[goal.Group], goal.LastSeq)
		}
	}

	for group, lastSeq := range highestSeqs {
		if _, isKnown := w.targetSeqs[group]; !isKnown && group != "" { // streams are identified by their Raft group
			w.targetSeqs[group] = lastSeq
		}
	}
}

// freezeTargets makes recordTargets ignore any further streams.
func (w *copyWait) freezeTargets() { w.addTargetsUntil = time.Time{} }

// observe updates w with the replicas that are lagging now, and reports whether any has made progress.
//
// Each stream has a target, its last sequence when the wait began. Progress means that a replica came closer to that
// target, or became current. With a target of 100, going from 80 to 90 is progress. Going from 110 to 120 isn't,
// because those messages were written during the wait.
func (w *copyWait) observe(lagging []laggingReplica, now time.Time) (hasProgressed bool) {
	isLagging := map[copyprogress.ReplicaID]bool{}
	for _, r := range lagging {
		isLagging[r.ReplicaID] = true
		targetSeq, hasTarget := w.targetSeqs[r.group]

		// Becoming current counts as progress only once per replica. So isPending has three states: no entry (never
		// seen lagging), true (lagging), and false (has been current since).
		if _, isKnown := w.isPending[r.ReplicaID]; hasTarget && !isKnown {
			w.isPending[r.ReplicaID] = true
		}

		// Advances stores the sequence, and reports whether it has grown.
		if !w.progress.Advances(r.ReplicaID, r.serverID, r.lastSeq) {
			continue
		}

		// The replica has received messages, which is progress only up to the target. For a replica that is being
		// copied, note the time either way.
		w.hasReceivedMessages[r.ReplicaID] = true
		hasProgressed = hasProgressed || r.lastSeq <= targetSeq
		if r.isCopying {
			w.lastCopiedAt = now
		}
	}

	// A pending replica that is no longer lagging has become current.
	for id, isPending := range w.isPending {
		if isPending && !isLagging[id] {
			w.isPending[id] = false
			hasProgressed = true
		}
	}

	if hasProgressed {
		w.lastProgressAt = now
		w.lastCopiedAt = now
	}
	return hasProgressed
}

// isAdvancing reports whether the lagging replicas only need more time. That is so if a replica that has received
// messages during the wait hasn't caught up yet, and the last progress was less than accountsGracePeriod ago.
func (w *copyWait) isAdvancing(now time.Time) bool {
	for id := range w.hasReceivedMessages {
		if w.isPending[id] {
			return now.Sub(w.lastProgressAt) < accountsGracePeriod
		}
	}
	return false
}

// isAnyBelowTarget reports whether any lagging replica is missing messages from before the wait, and can still get
// them. A stream without a leader counts only if its replica has advanced during the wait, in which case it is just
// holding an election.
func (w *copyWait) isAnyBelowTarget(lagging []laggingReplica) bool {
	return slices.ContainsFunc(lagging, func(r laggingReplica) bool {
		return r.lastSeq < w.targetSeqs[r.group] && (!r.isLeaderless || w.hasReceivedMessages[r.ReplicaID])
	})
}

// pollCopyProgress asks the servers about their replicas, and returns their responses and the replicas that are lagging
// on node. It records those in wait. If they have made progress, it restarts the timeout that cancels ctx when the work
// stalls.
func (g *Gate) pollCopyProgress(ctx context.Context, wait *copyWait, node string) (replicaSurvey, []laggingReplica, error) {
	survey, err := g.surveyReplicas(ctx)
	if err != nil {
		return survey, nil, err
	}

	lagging := slices.DeleteFunc(survey.laggingReplicas(""), func(r laggingReplica) bool { return r.Node != node })
	wait.recordTargets(survey.positions, g.Now())
	if wait.observe(lagging, g.Now()) {
		longwork.Advance(ctx)
	}
	return survey, lagging, nil
}
