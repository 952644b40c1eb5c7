package node

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file warns of a replica of an account's stream that has never finished its start.
//
// If a starting replica lacks messages and finds no leader for 5 s, nats-server forgets to end its recovery, also after it has copied
// them. Until the next restart it makes no Raft snapshot, and as a leader it answers no purge or delete. The server does not say so,
// and a node cannot time those 5 s. So the node watches each replica that has waited for a leader, until its log has been compacted.

// compactionTime is longer than the two to three minutes after which a server compacts each Raft log.
const compactionTime = 4 * time.Minute

// stuckStartWatch follows the replicas that have waited for a leader since the server started.
type stuckStartWatch struct {
	serverID  string                    // changes with each start
	byStream  map[string]waitingReplica // by ID
	checkedAt time.Time
}

type waitingReplica struct {
	since   time.Time // since when it has had its messages and a leader; zero before that
	applied uint64    // its position in the Raft log then
	isStuck bool
}

// resetIfRestarted forgets everything if the server has restarted.
func (w *stuckStartWatch) resetIfRestarted(id string) {
	if id != w.serverID || w.byStream == nil {
		*w = stuckStartWatch{serverID: id, byStream: map[string]waitingReplica{}}
	}
}

// observe notes a replica that lacks messages from before the start of its server, and has no leader to copy them from.
func (w *stuckStartWatch) observe(id string, own replicaStatus, notice storecheck.DamageNotice, hasLeader bool) {
	lacksMessages := own.State == replicaStalled || (own.State == replicaSetAside && notice.NotCausedByApp)
	if own.WaitsForSeq != 0 && lacksMessages && !hasLeader {
		w.byStream[id] = waitingReplica{}
	}
}

func (w *stuckStartWatch) streams() []string { return slices.Sorted(maps.Keys(w.byStream)) }

// checkStuckStarts looks at the replicas that have waited for a leader, at the pace of the stats.
func (n *Node) checkStuckStarts(ctx context.Context) {
	w := &n.recovery.stuckStarts
	now := n.cfg.Now()
	if len(w.byStream) == 0 || now.Sub(w.checkedAt) < statsInterval {
		return
	}
	w.checkedAt = now
	live := map[string]*liveReplica{}
	addLiveAccountReplicas(ctx, n.cfg.Monitor, w.streams(), live)
	for _, id := range w.findStuck(live, now) {
		n.cfg.Log.Warn("a replica has started without a leader, and makes no snapshots", "stream", id)
	}
}

// findStuck looks at the logs of the replicas that have waited, and returns those that have just turned out to be stuck.
func (w *stuckStartWatch) findStuck(live map[string]*liveReplica, now time.Time) (newlyStuck []string) {
	for id, wait := range w.byStream {
		r := live[id]
		switch {
		case r == nil && !wait.since.IsZero(): // its stream was deleted
			delete(w.byStream, id)
			continue
		case r == nil || r.leader == "" || r.Paused:
		case wait.since.IsZero():
			wait = waitingReplica{since: now, applied: r.Applied}
		case r.Log.Entries == 0 || r.Log.First > wait.applied:
			delete(w.byStream, id)
			continue
		case !wait.isStuck && now.Sub(wait.since) >= compactionTime:
			wait.isStuck = true
			newlyStuck = append(newlyStuck, id)
		}
		w.byStream[id] = wait
	}
	return newlyStuck
}

// warnOfStuckStartLocked names the first stuck replica. One restart serves all.
func (n *Node) warnOfStuckStartLocked() {
	r := &n.recovery
	for _, id := range r.stuckStarts.streams() {
		if r.stuckStarts.byStream[id].isStuck {
			r.warnings = append(r.warnings, bus.NodeFault{
				Code: condition.RestartNeeded,
				What: "its replica of " + id + " has started without a leader, and makes no snapshots until its server restarts" + n.describeRestartLossLocked(),
				Next: "systemctl restart unibus-nats, on " + n.cfg.Node,
			})
			return
		}
	}
}
