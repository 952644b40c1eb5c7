package node

import (
	"encoding/json"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file exchanges the periodic message counts of replicas between the nodes.

var leaderlessStreamsDesc = prometheus.NewDesc("unibus_app_account_leaderless_streams",
	"Streams of an application account that have a replica on this node, and have had no leader for 30 s.", []string{"app_account"}, nil)

// accountCounts is a node's message with the counts of its application replicas. It is separate from nodeStats, so that
// applications can't make the stats too large. It uses the same subject, and is told apart by having no "node"
// field.
type accountCounts struct {
	Node     string                    `json:"accounts_of"`
	Replicas map[string]suspect.Counts `json:"account_replicas"` // by countsKey
}

// accountsState is what a node knows about its replicas in application accounts. Node.mu guards it.
type accountsState struct {
	leaderless          map[bus.AppAccount]int // number of streams without a leader
	writeErrors         map[string]string      // the errors that have stopped local replicas, by ACCOUNT/STREAM
	hasOnlyCopyInMemory bool                   // a restart would lose a memory stream with one replica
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

// publishAccountCounts records the message counts of the local application replicas, and sends them to the other nodes
// for comparison.
func (n *Node) publishAccountCounts(replicas []appstream.Replica, faults []sys.StoreFault, now time.Time) {
	counts := countReplicas(n.cfg.Node, replicas, faults, now)
	if len(counts.Replicas) == 0 {
		return
	}

	// Store the counts, and register each counted replica for the comparison.
	n.mu.Lock()
	n.counts.AddPeriodic(n.cfg.Node, counts.Replicas, n.cfg.Now())
	for _, r := range replicas {
		if _, isCounted := counts.Replicas[countsKey(r)]; isCounted {
			n.resync.replicas[countsKey(r)] = suspect.Replica{ID: r.FullName(), Created: r.Created, Replicas: r.Replicas}
		}
	}
	n.mu.Unlock()

	if data, err := json.Marshal(counts); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node)+statsSubjectSuffix, data) // if it is lost, the next stats interval sends new counts
	}
}

// recordAccountCounts stores the message counts that a peer has published for its application replicas. It returns
// false if data is some other kind of message.
func (n *Node) recordAccountCounts(data []byte) bool {
	var counts accountCounts
	if json.Unmarshal(data, &counts) != nil || counts.Node == "" {
		return false
	}

	if counts.Node != n.cfg.Node {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.counts.AddPeriodic(counts.Node, counts.Replicas, n.cfg.Now())
	}
	return true
}

// recordRoomCountsLocked extracts the rooms' message counts from a node's stats, and stores them for comparing
// replicas. For the local node, it also registers each room as a replica to compare.
func (n *Node) recordRoomCountsLocked(stats *nodeStats) {
	counts := map[string]suspect.Counts{}
	for name, r := range stats.Replicas {
		if !suspect.IsRoomStream(name) {
			continue
		}

		key := suspect.Key(name, "" /* group */) // a room's key has no Raft group
		counts[key] = suspect.Counts{
			Messages: r.Messages, FirstSeq: r.FirstSeq, LastSeq: r.LastSeq, IsBehind: r.IsBehind, IsOverdue: r.IsOverdue,
		}
		if _, isKnown := n.resync.replicas[key]; !isKnown && stats.Node == n.cfg.Node {
			n.resync.replicas[key] = suspect.Replica{ID: name, Replicas: stream.Replicas}
		}
	}

	n.counts.AddPeriodic(stats.Node, counts, n.cfg.Now())
}

// isLedElsewhere reports whether another node has recently reported that it leads r's stream.
func (n *Node) isLedElsewhere(r appstream.Replica) bool {
	key := countsKey(r)
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()

	for node, history := range n.counts.Of(key, now) {
		if history.Newest().Leads && node != n.cfg.Node {
			return true
		}
	}
	return false
}

func (n *Node) collectAccountMetrics(ch chan<- prometheus.Metric) {
	n.mu.Lock()
	leaderless := n.accounts.leaderless // safe without the lock: it is only ever replaced, never modified
	n.mu.Unlock()
	for account, count := range leaderless {
		ch <- prometheus.MustNewConstMetric(leaderlessStreamsDesc, prometheus.GaugeValue, float64(count), string(account))
	}
}
