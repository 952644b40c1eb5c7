package node

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
)

// This file exchanges the counts of the replicas of application accounts between the nodes.

const (
	// maxCountedReplicas keeps the message of a node below the servers' max_payload.
	maxCountedReplicas = 5000
	// countsPerNode is how many of each node's newest counts are compared. They span half a minute.
	countsPerNode = 4
)

var leaderlessStreamsDesc = prometheus.NewDesc("unibus_app_account_leaderless_streams",
	"Streams of an application account that have a replica on this node, and have had no leader for 30 s.", []string{"app_account"}, nil)

// accountCounts is a node's message about its replicas of application accounts. It is separate from nodeStats, so that programs
// cannot make the stats too large. It uses the same subject, but lacks the field "node", so earlier releases ignore it.
type accountCounts struct {
	Node     string                   `json:"accounts_of"`
	Replicas map[string]replicaCounts `json:"account_replicas"` // by countsKey
}

// replicaCounts is the content of one replica at one moment.
type replicaCounts struct {
	Messages  uint64 `json:"messages,omitempty"`
	FirstSeq  uint64 `json:"first_seq,omitempty"`
	LastSeq   uint64 `json:"last_seq,omitempty"`
	OldestAge int64  `json:"oldest_age,omitempty"` // of its oldest message, in seconds
	Leads     bool   `json:"leads,omitempty"`
	IsBehind  bool   `json:"behind,omitempty"` // it has no leader or is not current, so its counts may be those of any earlier moment
}

// accountsState is what a node knows about the replicas of application accounts. Node.mu guards it.
type accountsState struct {
	counts map[string]*countsHistory // by node
	// hadLoss says, by countsKey, whether one replica has had fewer messages than the others since all were last equal.
	hadLoss map[string]bool

	differences         []accountDifference // of this node's replicas
	leaderless          map[bus.AppAccount]int
	isLed               map[string]bool // by stream: the local replica knows a leader
	hasOnlyCopyInMemory bool
}

// countsHistory holds the newest messages of one node, oldest first.
type countsHistory struct {
	all      []map[string]replicaCounts
	lastSeen time.Time
}

func (h *countsHistory) isFresh(now time.Time) bool { return now.Sub(h.lastSeen) < 2*statsInterval }

func (h *countsHistory) newest(key string) (replicaCounts, bool) {
	counts, ok := h.all[len(h.all)-1][key]
	return counts, ok
}

// countsKey identifies a stream with a short text, and tells it from an earlier one of the same name.
func countsKey(r appstream.Replica) string {
	sum := sha256.Sum256([]byte(r.FullName() + " " + r.Group))
	return base64.RawStdEncoding.EncodeToString(sum[:9])
}

// countReplicas returns the message of a node about its replicas of those streams that have more than one.
func countReplicas(node string, replicas []appstream.Replica, faults []sys.StoreFault, now time.Time) accountCounts {
	isFaulty := map[string]bool{}
	for _, f := range faults {
		isFaulty[f.Stream] = true
	}
	out := accountCounts{Node: node, Replicas: map[string]replicaCounts{}}
	for _, r := range replicas {
		if r.SingleReplica || len(out.Replicas) == maxCountedReplicas {
			continue
		}
		counts := replicaCounts{
			Messages: r.State.Messages, FirstSeq: r.State.FirstSeq, LastSeq: r.State.LastSeq,
			Leads: r.Leader == node, IsBehind: r.Leader == "" || isFaulty[r.FullName()],
		}
		if r.State.Messages > 0 {
			counts.OldestAge = int64(now.Sub(r.OldestAt).Seconds())
		}
		out.Replicas[countsKey(r)] = counts
	}
	return out
}

func (n *Node) publishAccountCounts(counts accountCounts) {
	if len(counts.Replicas) == 0 {
		return
	}
	if data, err := json.Marshal(counts); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node)+statsSubjectSuffix, data) // this node receives it too
	}
}

// recordAccountCounts stores the counts that a node has published. It reports false if the message is of another kind.
func (n *Node) recordAccountCounts(data []byte) bool {
	var counts accountCounts
	if json.Unmarshal(data, &counts) != nil || counts.Node == "" {
		return false
	}
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.accounts.counts[counts.Node]
	if h == nil || !h.isFresh(now) { // what a node held before it was away says nothing about a lasting difference
		h = &countsHistory{}
		n.accounts.counts[counts.Node] = h
	}
	h.all = append(h.all, counts.Replicas)
	h.all = h.all[max(0, len(h.all)-countsPerNode):]
	h.lastSeen = now
	return true
}

// isLedElsewhere reports whether another node has recently said that it leads the stream of a replica.
func (n *Node) isLedElsewhere(r appstream.Replica) bool {
	key := countsKey(r)
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for node, h := range n.accounts.counts {
		if counts, _ := h.newest(key); counts.Leads && node != n.cfg.Node && h.isFresh(now) {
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
