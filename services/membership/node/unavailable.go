package node

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/services/membership/internal/storecheck"
)

// minIdleReplicas is the number of idle replicas with which a stream has no quorum.
const minIdleReplicas = stream.Replicas/2 + 1

var unavailableStreamsDesc = prometheus.NewDesc("unibus_unavailable_streams",
	"Room and file streams that have too few working replicas to store messages. Should be 0.", nil, nil)

// idleReplicas returns the streams of rooms and files whose local replica has taken no part in its stream for
// missingStreamTimeout: it has failed, or knows no leader. A replica that merely follows slowly is not idle.
func (c *statsCollector) idleReplicas(j *sys.Jsz, faults []sys.StoreFault, now time.Time) (streams []string) {
	since := map[string]time.Time{}
	for _, f := range faults {
		if f.Stream != "" && (f.Kind == sys.FaultWriteFailed || f.Kind == sys.FaultMissingStream) {
			since[f.Stream] = cmp.Or(c.idleSince[f.Stream], now)
		}
	}
	for _, a := range j.Accounts {
		for _, s := range a.Streams {
			if a.Name == sys.UserAccount && s.Cluster.Leader == "" {
				since[s.Name] = cmp.Or(c.idleSince[s.Name], now)
			}
		}
	}
	c.idleSince = since
	for _, name := range slices.Sorted(maps.Keys(since)) {
		if now.Sub(since[name]) >= missingStreamTimeout && len(streams) < maxNotices {
			streams = append(streams, name)
		}
	}
	return streams
}

// markBehind marks the replicas that their server reports as lagging or catching up.
func markBehind(replicas replica.Report, faults []sys.StoreFault) {
	for _, f := range faults {
		state, exists := replicas[f.Stream]
		if exists && (f.Kind == sys.FaultBehind || f.Kind == sys.FaultCopying) {
			state.IsBehind = true
			replicas[f.Stream] = state
		}
	}
}

// UnavailableStreams returns the number of streams of rooms and files that work on too few nodes. The nodes go on serving
// the other rooms.
func (n *Node) UnavailableStreams() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.unavailableStreamsLocked())
}

// unavailableStreamsLocked returns the streams whose replicas most nodes have recently reported as idle.
func (n *Node) unavailableStreamsLocked() (streams []string) {
	now := n.cfg.Now()
	idle := map[string]int{}
	for _, stats := range n.stats {
		if !stats.isFresh(now) {
			continue
		}
		for _, name := range stats.Idle {
			idle[name]++
			if idle[name] == minIdleReplicas {
				streams = append(streams, name)
			}
		}
	}
	slices.Sort(streams)
	return streams
}

// warnOfUnavailableLocked makes a node warn of its idle replicas of unavailable streams. A refill needs a working stream, so
// it suggests a restart instead. If the node has found damage, that warning already says what to do.
func (n *Node) warnOfUnavailableLocked(c *bus.ClusterNode, unavailable []string) {
	stats := n.stats[c.Node]
	for _, name := range unavailable {
		if stats == nil || !slices.Contains(stats.Idle, name) {
			continue
		}
		i := slices.IndexFunc(c.Warnings, func(w bus.NodeFault) bool { return isReplicaFailure(w, name) })
		if i < 0 {
			i = len(c.Warnings)
			c.Warnings = append(c.Warnings, replicaFailure(name, "it has no leader", ""))
		}
		c.Warnings[i].Next = "systemctl restart unibus-nats, on " + c.Node
		if slices.ContainsFunc(stats.Damage, func(d storecheck.DamageNotice) bool { return d.Stream == name }) {
			c.Warnings[i].Next = "unibusctl cluster status"
		}
	}
}
