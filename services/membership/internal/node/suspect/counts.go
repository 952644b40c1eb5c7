package suspect

import (
	"crypto/sha256"
	"encoding/base64"
	"maps"
	"slices"
	"time"
)

// This file keeps the recent counts of the replicas of all nodes.

const (
	// A replica's readings are kept for historyTime, but the newest minHistory readings are kept regardless of age.
	historyTime = 45 * time.Second
	minHistory  = minReadingsAboveLikely + 4
	// maxSilence is the age at which a node's counts are stale. It tolerates one late message.
	maxSilence = 25 * time.Second
	// maxCountDelay is how old counts without timing information are assumed to be, at most, when they arrive.
	maxCountDelay = 3 * time.Second
	// roundPrecedence is how long a node's periodic counts are ignored after its last [Round], which is more precise.
	roundPrecedence = 5 * time.Second
)

// Counts summarizes the messages in one replica at one moment.
type Counts struct {
	Messages  uint64 `json:"messages,omitempty"`
	FirstSeq  uint64 `json:"first_seq,omitempty"`
	LastSeq   uint64 `json:"last_seq,omitempty"`
	OldestAge int64  `json:"oldest_age,omitempty"` // age of the oldest message, in seconds
	Leads     bool   `json:"leads,omitempty"`
	IsBehind  bool   `json:"behind,omitempty"` // it has no leader or isn't current, so the counts may be arbitrarily old

	// Applied and Committed are Raft log indexes, and are set only in a [Round]. The counts were taken at some index
	// between the two.
	Applied   uint64 `json:"applied,omitempty"`
	Committed uint64 `json:"committed,omitempty"`

	// IsOverdue means that the replica still holds an expired message. The periodic counts of rooms set it instead of
	// OldestAge.
	IsOverdue bool `json:"-"`
}

// removedCount returns how many messages the replica has removed or never stored. The number only grows.
func (c Counts) removedCount() uint64 { return c.LastSeq - min(c.Messages, c.LastSeq) }

// gapCount returns how many sequence numbers between the first and last message have no message.
func (c Counts) gapCount() uint64 {
	if c.Messages == 0 {
		return 0
	}
	return c.removedCount() - min(c.removedCount(), c.FirstSeq-1)
}

// Key returns a short hash that identifies a stream in the counts that nodes exchange. The Raft group name
// distinguishes an application stream from an earlier one with the same name. For a room, group is empty, because the
// periodic counts of rooms don't include it.
func Key(id, group string) string {
	sum := sha256.Sum256([]byte(id + " " + group))
	return base64.RawStdEncoding.EncodeToString(sum[:9])
}

// Reading is a replica's Counts, taken at some time between From and To by this node's clock.
type Reading struct {
	Counts
	From, To time.Time
}

// History is the recent readings of one replica, oldest first.
type History []Reading

// Newest returns the last reading. h must not be empty.
func (h History) Newest() Reading { return h[len(h)-1] }

func (h History) isCurrent() bool { return len(h) > 0 && !h.Newest().IsBehind }

// Histories holds the recent readings of the replicas on all nodes. Every node publishes periodic counts every ten
// seconds. While a replica needs comparing, the nodes also publish a [Round] every second.
//
// The zero value is ready for use. Histories is not safe for concurrent use.
type Histories struct {
	// Version changes with each new reading.
	Version int

	nodes map[string]*nodeHistories
}

type nodeHistories struct {
	byKey       map[string]History
	serverID    string
	lastRoundAt time.Time
}

// forNode returns the named node's readings, adding an empty entry if there is none.
func (h *Histories) forNode(name string) *nodeHistories {
	if h.nodes == nil {
		h.nodes = map[string]*nodeHistories{}
	}
	if h.nodes[name] == nil {
		h.nodes[name] = &nodeHistories{byKey: map[string]History{}}
	}
	return h.nodes[name]
}

// AddPeriodic stores periodic counts that have just arrived from node. They carry no timestamp, and may cover only some
// replicas. They are ignored if the node has recently sent a Round.
func (h *Histories) AddPeriodic(node string, counts map[string]Counts, now time.Time) {
	if now.Sub(h.forNode(node).lastRoundAt) >= roundPrecedence {
		h.add(node, counts, now.Add(-maxCountDelay), now)
	}
}

// AddRound stores a round, which is one node's message counts for all of its replicas, taken between from and to.
func (h *Histories) AddRound(round Round, from, to time.Time) {
	node := h.forNode(round.Node)

	// A new server ID means a restart, during which the replicas' files may have been replaced.
	if node.serverID != round.ServerID && node.serverID != "" {
		clear(node.byKey)
	}
	node.serverID = round.ServerID
	node.lastRoundAt = to

	// A round lists every replica, so forget the ones that it omits.
	maps.DeleteFunc(node.byKey, func(key string, _ History) bool { _, exists := round.Counts[key]; return !exists })
	h.add(round.Node, round.Counts, from, to)
}

// add appends a reading, taken between from and to, to the history of each of node's replicas. counts holds the
// replicas' message counts by stream key. It also drops readings that are too old, but keeps at least minHistory of
// each.
func (h *Histories) add(node string, counts map[string]Counts, from, to time.Time) {
	h.Version++
	byKey := h.forNode(node).byKey

	// Readings from before a node's outage say nothing about a lasting difference, so drop stale histories entirely.
	maps.DeleteFunc(byKey, func(_ string, history History) bool { return to.Sub(history.Newest().To) >= maxSilence })

	for key, c := range counts {
		history := append(byKey[key], Reading{c, from, to})
		for len(history) > minHistory && to.Sub(history[0].To) > historyTime {
			history = history[1:]
		}
		byKey[key] = history
	}
}

// Forget drops the readings of a node.
func (h *Histories) Forget(node string) { delete(h.nodes, node) }

// Of returns each node's readings for the stream with the given [Key]. Nodes without recent readings are omitted.
func (h *Histories) Of(key string, now time.Time) map[string]History {
	byNode := map[string]History{}
	for name, node := range h.nodes {
		if history := node.byKey[key]; len(history) > 0 && now.Sub(history.Newest().To) < maxSilence {
			byNode[name] = history
		}
	}
	return byNode
}

// areEqual reports whether two replicas of a stream hold the same messages, apart from ones that are just arriving. a
// and b are their recent readings (message counts), oldest first.
//
// The replicas are counted at different moments, so their totals differ while messages arrive. What stays the same is
// removedCount, which is LastSeq minus Messages. For example, 90 messages up to 100 and 95 messages up to 105 both mean
// that 10 are gone. So areEqual can confirm equality only while no messages are being removed.
func areEqual(a, b History) bool {
	const readings = 2
	if len(a) < readings || len(b) < readings {
		return false
	}

	// The two newest readings of each replica must be current, and must agree with a.Newest(), which serves as the
	// reference. FirstSeq counts only if the reading or the reference has any messages.
	differs := func(r Reading) bool {
		firstSeqDiffers := r.FirstSeq != a.Newest().FirstSeq && r.Messages+a.Newest().Messages > 0
		return r.IsBehind || r.removedCount() != a.Newest().removedCount() || firstSeqDiffers
	}

	// Keep those two readings: [0] is the previous one, and [1] the newest.
	a = a[len(a)-readings:]
	b = b[len(b)-readings:]

	// A replica could also lack the newest messages. So each must by now have reached the point where the other was one
	// reading ago.
	haveCaughtUp := a[1].LastSeq >= b[0].LastSeq && b[1].LastSeq >= a[0].LastSeq
	return haveCaughtUp && !slices.ContainsFunc(a, differs) && !slices.ContainsFunc(b, differs)
}
