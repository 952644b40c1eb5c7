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
	// A node's counts are kept for historyTime, and at least minHistory of them.
	historyTime = 45 * time.Second
	minHistory  = bandReadings + 4
	// maxSilence is the age at which a node's counts are stale. It tolerates one late message.
	maxSilence = 25 * time.Second
	// maxCountDelay is how old a count can be when it arrives, if its message does not tell.
	maxCountDelay = 3 * time.Second
	// roundPrecedence is how long after a round the periodic counts of its node are ignored, which say less.
	roundPrecedence = 5 * time.Second
)

// Counts is the content of one replica at one moment.
type Counts struct {
	Messages  uint64 `json:"messages,omitempty"`
	FirstSeq  uint64 `json:"first_seq,omitempty"`
	LastSeq   uint64 `json:"last_seq,omitempty"`
	OldestAge int64  `json:"oldest_age,omitempty"` // of its oldest message, in seconds
	Leads     bool   `json:"leads,omitempty"`
	IsBehind  bool   `json:"behind,omitempty"` // it has no leader or is not current, so its counts may be those of any earlier moment

	// Only a Round has the positions in the Raft log. The counts are those of a position between them.
	Applied   uint64 `json:"applied,omitempty"`
	Committed uint64 `json:"committed,omitempty"`

	IsOverdue bool `json:"-"` // the periodic counts of rooms have this in place of OldestAge: see sys.ReplicaState
}

// removed returns how many messages the replica has removed, or has never stored. It only rises.
func (c Counts) removed() uint64 { return c.LastSeq - min(c.Messages, c.LastSeq) }

// gaps returns how many sequence numbers after the first message have no message.
func (c Counts) gaps() uint64 {
	if c.Messages == 0 {
		return 0
	}
	return c.removed() - min(c.removed(), c.FirstSeq-1)
}

// Key identifies a stream with a short text. With its Raft group, it tells a stream of an account from an earlier one of the same
// name. A room has no group in its key, because the periodic counts of rooms lack it.
func Key(id, group string) string {
	sum := sha256.Sum256([]byte(id + " " + group))
	return base64.RawStdEncoding.EncodeToString(sum[:9])
}

// Reading is a count that was taken between From and To, by this node's clock.
type Reading struct {
	Counts
	From, To time.Time
}

// History is the recent readings of one replica, oldest first.
type History []Reading

// Newest returns the last reading of a history that is not empty.
func (h History) Newest() Reading { return h[len(h)-1] }

func (h History) isCurrent() bool { return len(h) > 0 && !h.Newest().IsBehind }

// Histories holds the recent readings of all nodes. Every release publishes periodic counts, each ten seconds. While a replica has
// to be compared, the nodes also publish a [Round] each second. The zero value is ready for use; it is not safe for concurrent use.
type Histories struct {
	// Version changes with each new reading.
	Version int

	nodes map[string]*nodeHistories
}

type nodeHistories struct {
	byKey    map[string]History
	serverID string
	roundAt  time.Time
}

func (h *Histories) node(name string) *nodeHistories {
	if h.nodes == nil {
		h.nodes = map[string]*nodeHistories{}
	}
	if h.nodes[name] == nil {
		h.nodes[name] = &nodeHistories{byKey: map[string]History{}}
	}
	return h.nodes[name]
}

// AddPeriodic stores counts that have just arrived, and say nothing about their time. They may be those of only some replicas.
func (h *Histories) AddPeriodic(node string, counts map[string]Counts, now time.Time) {
	if now.Sub(h.node(node).roundAt) >= roundPrecedence {
		h.add(node, counts, now.Add(-maxCountDelay), now)
	}
}

// AddRound stores the counts of a round that was read between from and to.
func (h *Histories) AddRound(r Round, from, to time.Time) {
	n := h.node(r.Node)
	if n.serverID != r.ServerID && n.serverID != "" { // the files may have been replaced
		clear(n.byKey)
	}
	n.serverID = r.ServerID
	n.roundAt = to
	maps.DeleteFunc(n.byKey, func(key string, _ History) bool { _, exists := r.Counts[key]; return !exists })
	h.add(r.Node, r.Counts, from, to)
}

func (h *Histories) add(node string, counts map[string]Counts, from, to time.Time) {
	h.Version++
	byKey := h.node(node).byKey
	// What a replica held before its node was away says nothing about a lasting difference.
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

// Of returns the readings of each replica of a stream that has recent ones, by node.
func (h *Histories) Of(key string, now time.Time) map[string]History {
	all := map[string]History{}
	for name, n := range h.nodes {
		if history := n.byKey[key]; len(history) > 0 && now.Sub(history.Newest().To) < maxSilence {
			all[name] = history
		}
	}
	return all
}

// areEqual reports whether two current replicas have both removed the same messages, in their two newest readings. It is a proof
// only while nothing is removed, which in a stream that just grows is always.
func areEqual(a, b History) bool {
	const readings = 2
	if len(a) < readings || len(b) < readings {
		return false
	}
	differs := func(r Reading) bool {
		hasOtherStart := r.FirstSeq != a.Newest().FirstSeq && r.Messages+a.Newest().Messages > 0
		return r.IsBehind || r.removed() != a.Newest().removed() || hasOtherStart
	}
	a = a[len(a)-readings:]
	b = b[len(b)-readings:]
	haveMet := a[1].LastSeq >= b[0].LastSeq && b[1].LastSeq >= a[0].LastSeq
	return haveMet && !slices.ContainsFunc(a, differs) && !slices.ContainsFunc(b, differs)
}
