package rollout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/copyprogress"
)

// This file lets a wait last for as long as a copy needs, but not for as long as a program writes or creates streams: only those
// messages count that the streams had when the wait began.

// NewNodeTimeout is the default limit of a wait for a node that has begun empty. It begins anew whenever the node's copy advances.
const NewNodeTimeout = 10 * time.Minute

// withLimit returns the context of a wait. It ends after Options.GateTimeout, or else once byDefault has passed without a call of
// longwork.Advance.
func (o Options) withLimit(parent context.Context, byDefault time.Duration) (context.Context, context.CancelFunc) {
	if o.GateTimeout > 0 {
		return context.WithTimeout(parent, o.GateTimeout)
	}
	return longwork.WithLimit(parent, byDefault)
}

// copyWait follows late replicas from survey to survey.
type copyWait struct {
	goals      map[string]uint64 // by Raft group: the last sequence number when the wait began
	goalsUntil time.Time         // later streams get no goal
	progress   copyprogress.Progress
	isPending  map[copyprogress.ReplicaID]bool // of the replicas with a goal that have been late: false once one has been current
	hasMoved   map[copyprogress.ReplicaID]bool

	movedAt  time.Time // when a replica that is being copied has last got messages, or else the start
	gainedAt time.Time // when a replica has last come closer to its goal or become current, or else the start
}

func newCopyWait(now time.Time) *copyWait {
	return &copyWait{
		goals: map[string]uint64{}, goalsUntil: now.Add(gateTimeout), movedAt: now, gainedAt: now,
		isPending: map[copyprogress.ReplicaID]bool{}, hasMoved: map[copyprogress.ReplicaID]bool{},
	}
}

// noteGoals gives a goal to each stream that has none. Servers that are starting do not list all streams at once, so that goes on
// until closeGoals, or for gateTimeout.
func (w *copyWait) noteGoals(positions copyprogress.Positions, now time.Time) {
	if !now.Before(w.goalsUntil) {
		return
	}
	furthest := map[string]uint64{}
	for node := range positions {
		for _, goal := range positions.Goals(node) {
			furthest[goal.Group] = max(furthest[goal.Group], goal.LastSeq)
		}
	}
	for group, lastSeq := range furthest {
		if _, isKnown := w.goals[group]; !isKnown && group != "" {
			w.goals[group] = lastSeq
		}
	}
}

func (w *copyWait) closeGoals() { w.goalsUntil = time.Time{} }

// observe notes the replicas that are late now, and reports whether any has come closer to its goal or become current.
func (w *copyWait) observe(late []lateReplica, now time.Time) (hasGained bool) {
	isLate := map[copyprogress.ReplicaID]bool{}
	for _, r := range late {
		isLate[r.ReplicaID] = true
		goal, hasGoal := w.goals[r.group]
		if _, isKnown := w.isPending[r.ReplicaID]; hasGoal && !isKnown {
			w.isPending[r.ReplicaID] = true
		}
		if !w.progress.Advances(r.ReplicaID, r.serverID, r.lastSeq) {
			continue
		}
		w.hasMoved[r.ReplicaID] = true
		hasGained = hasGained || r.lastSeq <= goal
		if r.isCopying {
			w.movedAt = now
		}
	}
	for id, isPending := range w.isPending {
		if isPending && !isLate[id] {
			w.isPending[id] = false
			hasGained = true
		}
	}
	if hasGained {
		w.gainedAt = now
		w.movedAt = now
	}
	return hasGained
}

// isAdvancing reports whether a replica that has got messages during the wait is still late, and the copy has lately gained.
func (w *copyWait) isAdvancing(now time.Time) bool {
	for id := range w.hasMoved {
		if w.isPending[id] {
			return now.Sub(w.gainedAt) < accountsGracePeriod
		}
	}
	return false
}

// isAnyShortOfGoal reports whether a replica lacks messages from before the wait, and can get them. A stream whose replica has
// advanced is only electing a leader if it has none.
func (w *copyWait) isAnyShortOfGoal(late []lateReplica) bool {
	return slices.ContainsFunc(late, func(r lateReplica) bool {
		return r.lastSeq < w.goals[r.group] && (!r.isLeaderless || w.hasMoved[r.ReplicaID])
	})
}

// followCopy surveys the servers, and lets wait observe the late replicas of one node, which it returns. If they have gained, it
// extends the limit of ctx.
func (g *healthGate) followCopy(ctx context.Context, wait *copyWait, node string) (replicaSurvey, []lateReplica, error) {
	survey, err := g.surveyReplicas(ctx)
	if err != nil {
		return survey, nil, err
	}
	late := slices.DeleteFunc(survey.lateReplicas(""), func(r lateReplica) bool { return r.Node != node })
	wait.noteGoals(survey.positions, g.Now())
	if wait.observe(late, g.Now()) {
		longwork.Advance(ctx)
	}
	return survey, late, nil
}
