package repair

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file warns about an application replica that never finished starting.
//
// If a starting replica is missing messages and finds no leader for 5 s, nats-server forgets to end its recovery, even
// after it has copied them. Until the next restart it takes no Raft snapshots, and as a leader it answers no purge or
// delete requests. The server doesn't report this, and a node can't time those 5 s. So the node watches each replica
// that has waited for a leader, until its log has been compacted.

// compactionTime is longer than the two to three minutes after which a server compacts each Raft log.
const compactionTime = 4 * time.Minute

// stuckStartWatch tracks the replicas that have had to wait for a leader since the server started.
type stuckStartWatch struct {
	serverID  string                    // changes with each start
	byStream  map[string]waitingReplica // by stream ID
	checkedAt time.Time
}

type waitingReplica struct {
	since   time.Time // since when it has had its messages and a leader; zero before that
	applied uint64    // its applied Raft index at that time
	isStuck bool
}

// resetIfRestarted forgets all replicas if the server has a new ID, which means that it has restarted.
func (w *stuckStartWatch) resetIfRestarted(id string) {
	if id != w.serverID || w.byStream == nil {
		*w = stuckStartWatch{serverID: id, byStream: map[string]waitingReplica{}}
	}
}

// observe starts watching the local replica of a stream if it has been missing messages since before its server
// started, and has no leader to copy them from.
func (w *stuckStartWatch) observe(id string, local replicaStatus, notice storecheck.DamageNotice, hasLeader bool) {
	lacksMessages := local.State == replicaStalled || (local.State == replicaSetAside && notice.NotCausedByApp)
	if local.WaitsForSeq != 0 && lacksMessages && !hasLeader {
		w.byStream[id] = waitingReplica{}
	}
}

func (w *stuckStartWatch) streams() []string { return slices.Sorted(maps.Keys(w.byStream)) }

// checkStuckStarts looks at the replicas of application streams that had to wait for a leader when the server started.
// Such a replica can get stuck in nats-server's startup recovery, and then makes no Raft snapshots. It logs each newly
// stuck one. It does so at most once per reporting.StatsInterval.
func (m *Manager) checkStuckStarts(ctx context.Context) {
	watch := &m.recovery.stuckStarts
	now := m.cfg.Now()
	if len(watch.byStream) == 0 || now.Sub(watch.checkedAt) < reporting.StatsInterval {
		return
	}
	watch.checkedAt = now

	live := map[string]*liveReplica{}
	addLiveAccountReplicas(ctx, m.cfg.Monitor, watch.streams(), live)
	for _, id := range watch.findStuck(live, now) {
		m.cfg.Log.Warn("a replica has started without a leader, and makes no snapshots", "stream", id)
	}
}

// findStuck updates the watched replicas, which had to wait for a leader at startup, from their current Raft state in
// live. It returns those that have just turned out to be stuck in nats-server's startup recovery. A replica is stuck if
// its Raft log hasn't been compacted within compactionTime of catching up.
func (w *stuckStartWatch) findStuck(live map[string]*liveReplica, now time.Time) (newlyStuck []string) {
	for id, waiting := range w.byStream {
		// waiting.since is when the replica caught up, or zero until then. waiting.applied is its applied log index at
		// that time.
		r := live[id]
		switch {
		case r == nil && !waiting.since.IsZero(): // its stream was deleted
			delete(w.byStream, id)
			continue
		case r == nil || r.leader == "" || r.IsPaused: // it is still waiting for a leader or for messages
		case waiting.since.IsZero(): // it has just caught up
			waiting = waitingReplica{since: now, applied: r.Applied}
		case r.Log.Entries == 0 || r.Log.First > waiting.applied: // its log was compacted, so it is healthy
			delete(w.byStream, id)
			continue
		case !waiting.isStuck && now.Sub(waiting.since) >= compactionTime:
			waiting.isStuck = true
			newlyStuck = append(newlyStuck, id)
		}
		w.byStream[id] = waiting
	}
	return newlyStuck
}

// warnOfStuckStartLocked adds a warning to the node's status if a replica is stuck in nats-server's startup recovery,
// and so makes no Raft snapshots. It mentions only the first such replica, because one restart fixes them all.
func (m *Manager) warnOfStuckStartLocked() {
	r := &m.recovery
	for _, id := range r.stuckStarts.streams() {
		if r.stuckStarts.byStream[id].isStuck {
			r.warnings = append(r.warnings, bus.NodeFault{
				Code: condition.RestartNeeded,
				What: "its replica of " + id + " has started without a leader, and makes no snapshots until its server restarts" +
					m.describeRestartLossLocked(), // says what a restart would lose, if anything
				Next: "systemctl restart unibus-nats, on " + m.cfg.Node,
			})
			return
		}
	}
}
