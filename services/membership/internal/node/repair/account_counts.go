package repair

import (
	"encoding/json"
	"time"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file exchanges the periodic message counts of replicas between the nodes.

// accountCounts is a node's message with the counts of its application replicas. It is separate from its stats, so that
// applications can't make the stats too large. It uses the same subject, and is told apart by having no "node"
// field.
type accountCounts struct {
	Node     string                    `json:"accounts_of"`
	Replicas map[string]suspect.Counts `json:"account_replicas"` // by countsKey
}

func countsKey(r appstream.Replica) string { return suspect.Key(r.FullName(), r.Group) }

// countReplicas builds the message with node's counts for its replicated application streams, up to suspect.MaxCounts
// of them. A replica without a leader, or with one of the given faults, is marked as behind.
func countReplicas(node string, replicas []appstream.Replica, faults []sys.StoreFault, now time.Time) accountCounts {
	isFaulty := map[string]bool{}
	for _, f := range faults {
		isFaulty[f.Stream] = true
	}

	message := accountCounts{Node: node, Replicas: map[string]suspect.Counts{}}
	for _, r := range replicas {
		if r.SingleReplica || len(message.Replicas) == suspect.MaxCounts {
			continue
		}

		counts := suspect.Counts{
			Messages: r.State.Messages, FirstSeq: r.State.FirstSeq, LastSeq: r.State.LastSeq,
			Leads: r.Leader == node, IsBehind: r.Leader == "" || isFaulty[r.FullName()],
		}
		if r.State.Messages > 0 {
			counts.OldestAge = int64(now.Sub(r.OldestAt).Seconds())
		}
		message.Replicas[countsKey(r)] = counts
	}
	return message
}

// PublishAccountCounts records the message counts of the local application replicas, and sends them to the other nodes
// for comparison.
func (m *Manager) PublishAccountCounts(replicas []appstream.Replica, faults []sys.StoreFault, now time.Time) {
	counts := countReplicas(m.cfg.Node, replicas, faults, now)
	if len(counts.Replicas) == 0 {
		return
	}

	// Store the counts, and register each counted replica for the comparison.
	m.mu.Lock()
	m.counts.AddPeriodic(m.cfg.Node, counts.Replicas, m.cfg.Now())
	for _, r := range replicas {
		if _, isCounted := counts.Replicas[countsKey(r)]; isCounted {
			m.resync.replicas[countsKey(r)] = suspect.Replica{ID: r.FullName(), Created: r.Created, Replicas: r.Replicas}
		}
	}
	m.mu.Unlock()

	if data, err := json.Marshal(counts); err == nil {
		_ = m.cfg.Conn.Publish(reporting.StatsSubject(m.cfg.Node), data) // if it is lost, the next stats interval sends new counts
	}
}

// recordAccountCounts stores the message counts that a peer has published for its application replicas. It returns
// false if data is some other kind of message.
func (m *Manager) recordAccountCounts(data []byte) bool {
	var counts accountCounts
	if json.Unmarshal(data, &counts) != nil || counts.Node == "" {
		return false
	}

	if counts.Node != m.cfg.Node {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.counts.AddPeriodic(counts.Node, counts.Replicas, m.cfg.Now())
	}
	return true
}

// recordRoomCountsLocked extracts the rooms' message counts from a node's stats, and stores them for comparing
// replicas. For the local node, it also registers each room as a replica to compare.
func (m *Manager) recordRoomCountsLocked(stats *Stats) {
	counts := map[string]suspect.Counts{}
	for name, r := range stats.Replicas {
		if !suspect.IsRoomStream(name) {
			continue
		}

		key := suspect.Key(name, "" /* group */) // a room's key has no Raft group
		counts[key] = suspect.Counts{
			Messages: r.Messages, FirstSeq: r.FirstSeq, LastSeq: r.LastSeq, IsBehind: r.IsBehind, IsOverdue: r.IsOverdue,
		}
		if _, isKnown := m.resync.replicas[key]; !isKnown && stats.Node == m.cfg.Node {
			m.resync.replicas[key] = suspect.Replica{ID: name, Replicas: stream.Replicas}
		}
	}

	m.counts.AddPeriodic(stats.Node, counts, m.cfg.Now())
}

// IsLedElsewhere reports whether another node has recently reported that it leads r's stream.
func (m *Manager) IsLedElsewhere(r appstream.Replica) bool {
	key := countsKey(r)
	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	for node, history := range m.counts.Of(key, now) {
		if history.Newest().Leads && node != m.cfg.Node {
			return true
		}
	}
	return false
}
