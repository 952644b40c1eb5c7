package node

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// minIdleReplicas is the number of idle (failed or leaderless) replicas at which a stream has no quorum.
const minIdleReplicas = stream.Replicas/2 + 1

var unavailableStreamsDesc = prometheus.NewDesc("unibus_unavailable_streams",
	"Room and file streams that have too few working replicas to store messages. Should be 0.", nil, nil)

// idleReplicas returns the room and file streams whose local replica has been idle for missingStreamTimeout, meaning
// that it has failed or has no leader. A replica that is merely slow isn't idle. It updates c.idleSince.
func (c *statsCollector) idleReplicas(jsz *sys.Jsz, faults []sys.StoreFault, now time.Time) (streams []string) {
	since := map[string]time.Time{}
	for _, f := range faults {
		if f.Stream != "" && (f.Kind == sys.FaultWriteFailed || f.Kind == sys.FaultMissingStream) {
			since[f.Stream] = cmp.Or(c.idleSince[f.Stream], now)
		}
	}
	for _, a := range jsz.Accounts {
		for _, s := range a.Streams {
			if a.Name == sys.UserAccount && s.Cluster.Leader == "" { // the account that holds the rooms
				since[s.Name] = cmp.Or(c.idleSince[s.Name], now)
			}
		}
	}
	c.idleSince = since

	for _, name := range slices.Sorted(maps.Keys(since)) {
		if now.Sub(since[name]) >= missingStreamTimeout && len(streams) < reporting.MaxNotices {
			streams = append(streams, name)
		}
	}
	return streams
}

// markBehind sets IsBehind on the replicas that, according to faults, are lagging or catching up.
func markBehind(replicas replica.Report, faults []sys.StoreFault) {
	for _, f := range faults {
		state, exists := replicas[f.Stream]
		if exists && (f.Kind == sys.FaultBehind || f.Kind == sys.FaultCopying) {
			state.IsBehind = true
			replicas[f.Stream] = state
		}
	}
}

// UnavailableStreams returns the number of room and file streams that work on too few nodes to have a quorum. The nodes
// keep serving the other rooms.
func (n *Node) UnavailableStreams() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.unavailableStreamsLocked())
}

// unavailableStreamsLocked returns the streams that have no quorum, because most nodes have recently reported their
// replica as idle (failed or leaderless). The result is sorted.
func (n *Node) unavailableStreamsLocked() (streams []string) {
	now := n.cfg.Now()
	idleCount := map[string]int{}
	for _, stats := range n.stats {
		if !stats.isFresh(now) {
			continue
		}
		for _, name := range stats.Idle {
			idleCount[name]++
			if idleCount[name] == minIdleReplicas {
				streams = append(streams, name)
			}
		}
	}

	slices.Sort(streams)
	return streams
}

// warnOfUnavailableLocked makes cluster node c warn about the streams in unavailable, which have no quorum. It covers
// only those whose replica on c has failed or has no leader.
func (n *Node) warnOfUnavailableLocked(c *bus.ClusterNode, unavailable []string) {
	stats := n.stats[c.Node]
	for _, name := range unavailable {
		if stats == nil || !slices.Contains(stats.Idle, name) { // Idle lists the failed or leaderless replicas
			continue
		}

		// Find the existing warning about the replica, or add one.
		i := slices.IndexFunc(c.Warnings, func(w bus.NodeFault) bool { return isReplicaFailure(w, name) })
		if i < 0 {
			i = len(c.Warnings)
			c.Warnings = append(c.Warnings, replicaFailure(name, "it has no leader", ""))
		}

		// Next is the suggested command. The usual one, `cluster refill`, needs a working stream, so suggest a restart
		// instead.
		c.Warnings[i].Next = "systemctl restart unibus-nats, on " + c.Node

		// If the replica is corrupt, a separate warning has the right command. Just point the operator to the status,
		// which shows that warning.
		if slices.ContainsFunc(stats.Damage, func(d storecheck.DamageNotice) bool { return d.Stream == name }) {
			c.Warnings[i].Next = "unibusctl cluster status"
		}
	}
}
