package node

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file restarts a server whose replica of an account's stream has never finished its start.
//
// If a starting replica lacks messages and finds no leader for 5 s, nats-server forgets to end its recovery, also after it has copied
// them. Until the next restart it makes no Raft snapshot, and as a leader it answers no purge or delete. No program can cause this,
// because the replica must lack those messages when the server starts.

// leaderlessStartTime is how long this node must have seen a starting replica without a leader before it counts as stuck. The server
// has by then waited some seconds longer.
const leaderlessStartTime = 2 * time.Second

// startWaits follows the replicas that have waited for a leader since the server started.
type startWaits struct {
	serverID string               // changes with each start
	since    map[string]time.Time // by stream: since when it has had no leader
	stuck    map[string]time.Time // by stream: since when it needs a restart
}

// followServer forgets everything if the server has restarted.
func (w *startWaits) followServer(id string) {
	if id != w.serverID || w.stuck == nil {
		*w = startWaits{serverID: id, since: map[string]time.Time{}, stuck: map[string]time.Time{}}
	}
}

// observe notes the state of this node's replica of a stream, and reports whether it has just been found to need a restart.
func (w *startWaits) observe(id string, own replicaCopy, notice storecheck.DamageNotice, hasLeader bool, now time.Time) bool {
	lacksMessages := own.State == copyStalled || (own.State == copySetAside && notice.Proven)
	if own.WaitsForSeq == 0 || !lacksMessages || hasLeader {
		delete(w.since, id)
		return false
	}
	since, isKnown := w.since[id]
	if !isKnown {
		w.since[id] = now
		return false
	}
	if _, isStuck := w.stuck[id]; isStuck || now.Sub(since) < leaderlessStartTime {
		return false
	}
	w.stuck[id] = since
	return true
}

// planRestartAfterWaitLocked asks for a restart once the stuck replicas have all their messages. An earlier restart would not help.
func (n *Node) planRestartAfterWaitLocked() {
	r := &n.recovery
	for _, id := range slices.Sorted(maps.Keys(r.waits.stuck)) {
		if _, stillLacks := n.storeReport.Stalled[id]; stillLacks || !n.accounts.isLed[id] {
			continue
		}
		r.warnings = append(r.warnings, bus.NodeFault{
			What: "its replica of " + id + " has started without a leader, and makes no snapshots until its server restarts" + n.describeRestartLossLocked(),
			Next: "systemctl restart unibus-nats, on " + n.cfg.Node,
		})
		if !n.accounts.hasOnlyCopyInMemory {
			reason := restartReason{id, storecheck.Restart, r.waits.stuck[id].UnixNano()}
			r.needs = append(r.needs, restartNeed{restartReason: reason, needsPermit: true, endsWait: true})
		}
		return // one restart serves all
	}
}
