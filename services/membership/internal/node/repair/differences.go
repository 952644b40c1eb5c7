package repair

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file compares the replicas of unibus's own streams, using the stats that every node publishes periodically.

// Stats is the part of a node's published stats that the repairs use. The manager keeps its maps and slices, so the
// caller must not modify them.
type Stats struct {
	Node         string
	ServerID     string // changes with each start of the server
	Servers      int    // number of servers in the cluster, including dead ones
	Replicas     replica.Report
	RecordCounts []replica.Report // the newest counts of the records in its users bucket
	Damage       []storecheck.DamageNotice
	FreeBytes    uint64
	IsRepairing  bool // collected during a resync, so the stats may include that resync's warnings
	IsCopying    bool // the node has recently reported progress in copying replicas
}

// peerStats holds the newest stats of a node, which may be this one.
type peerStats struct {
	Stats
	lastSeen time.Time
	reports  []replica.Report
	// steadyReports counts the newest reports that arrived in a row without a server restart, a gap or a replica being
	// copied.
	steadyReports int
}

func (s *peerStats) isFresh(now time.Time) bool { return now.Sub(s.lastSeen) < reporting.StatsTTL }

// add replaces the stats with newer ones, and adds their message counts to the last few reports.
func (s *peerStats) add(stats Stats, now time.Time) {
	switch {
	case stats.IsCopying:
		s.steadyReports = 0
	case !s.isFresh(now) || stats.ServerID != s.ServerID:
		s.steadyReports = 1
	default:
		s.steadyReports++
	}

	s.Stats = stats
	s.lastSeen = now
	s.reports = append(s.reports, stats.Replicas)
	s.reports = s.reports[max(0, len(s.reports)-replica.ReportsPerNode):]
}

// RecordStats stores the stats that a node, which may be this one, has published, and then compares the replicas of all
// nodes again. It returns the streams that the comparison shows other nodes to have, but not this one.
func (m *Manager) RecordStats(stats Stats) (missing []string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.stats[stats.Node] == nil {
		m.stats[stats.Node] = &peerStats{}
	}
	m.stats[stats.Node].add(stats, m.cfg.Now())
	m.recordRoomCountsLocked(&stats)

	differences := m.compareReplicasLocked()
	m.trackBucketDifferencesLocked(differences)
	m.differences = slices.DeleteFunc(differences, m.awaitsRecountLocked)

	for _, d := range m.differences {
		if d.Node != m.cfg.Node {
			continue
		}
		if _, hasReplica := m.stats[d.Node].Replicas[d.Stream]; !hasReplica {
			missing = append(missing, d.Stream)
		}
	}
	return missing
}

// Differences lists the differences between replicas that need attention.
type Differences []replica.Difference

// Differences compares the replicas of all nodes, as of their latest stats.
func (m *Manager) Differences() Differences {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(m.compareReplicasLocked(), m.awaitsRecountLocked)
}

// WarningsFor returns a warning for each difference that affects node.
func (ds Differences) WarningsFor(node string) (warnings []bus.NodeFault) {
	for _, d := range ds {
		if affectsNode(d, node) {
			warnings = append(warnings, differenceWarning(d))
		}
	}
	return warnings
}

// compareReplicasLocked compares the stream replicas of all nodes that have published stats recently, and returns the
// differences. The caller must hold mu.
//
// There are two comparisons, both on lists of replica.Report (message counts by stream). One uses the servers' own
// counts. The other uses separate counts for the users bucket, which leave out its short-lived synchronization writes.
func (m *Manager) compareReplicasLocked() []replica.Difference {
	now := m.cfg.Now()
	serverCounts := map[string][]replica.Report{}     // by node, oldest first
	userRecordCounts := map[string][]replica.Report{} // likewise
	clusterSize := 0                                  // in a cluster with more servers than replicas, it is normal for a node to lack a stream
	for node, stats := range m.stats {
		if stats.isFresh(now) {
			serverCounts[node] = stats.reports
			clusterSize = max(clusterSize, stats.Servers)
			userRecordCounts[node] = stats.RecordCounts
		}
	}

	// Ignore two kinds of difference that will soon go away:
	//
	//   - Lag on a node that was recently down, restarted or copying. steadyReports counts its reports since then, and
	//     the comparison looks back over ReportsPerNode reports.
	//   - A difference that a resync is dealing with.
	isTemporary := func(d replica.Difference) bool {
		return (d.Lags && m.stats[d.Node].steadyReports < replica.ReportsPerNode) || m.isHandledByResyncLocked(d)
	}
	return append(slices.DeleteFunc(replica.Compare(serverCounts, clusterSize), isTemporary), replica.CompareRecords(userRecordCounts)...)
}

// indicatesDamage reports whether a difference between replicas can only have been caused by damage. Lag isn't damage.
// Neither is a difference in a KV bucket, because a server that was killed may keep expired messages forever. The users
// bucket is an exception, because its counts exclude those messages.
func indicatesDamage(d replica.Difference) bool {
	return !d.Lags && (d.Stream == stream.Name(stream.Users) || !strings.HasPrefix(d.Stream, "KV_"))
}

// affectsNode reports whether replica difference d should be shown as a warning for node. If d indicates damage but no
// single node can be blamed, two may be damaged, so it applies to every node.
func affectsNode(d replica.Difference, node string) bool {
	return d.Node == node || (d.Node == "" && indicatesDamage(d))
}

// differenceWarning returns the warning to show for a node that is affected by a difference between replicas.
func differenceWarning(d replica.Difference) bus.NodeFault {
	code := condition.ReplicaLags
	if indicatesDamage(d) {
		code = condition.ReplicaDamaged
	}

	switch {
	case d.Node == "": // no single node can be blamed
		return bus.NodeFault{
			Code: code,
			What: "the replicas of " + d.Stream + " differ: " + d.Found,
			Next: "unibusctl cluster check --deep",
		}
	case d.Lags:
		return bus.NodeFault{
			Code: code,
			What: "its replica of " + d.Stream + " lags behind the others: " + d.Found,
			Next: "unibusctl cluster check --deep",
		}
	}
	return bus.NodeFault{
		Code: code,
		What: "its replica of " + d.Stream + " differs from the others: " + d.Found,
		Next: reporting.RefillCommand(d.Node, d.Stream),
	}
}
