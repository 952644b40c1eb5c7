package suspect

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus/sys"
	"unibus.internal/internal/monitoring"
)

// This file reads the counts of the local server together with their positions in the Raft logs.

// MaxCounts keeps the message of a node below the servers' max_payload.
const MaxCounts = 5000

// Round is a node's message with the counts of all its replicas. Earlier releases ignore it.
type Round struct {
	Node     string            `json:"round_of"`
	ServerID string            `json:"server_id"`
	Number   uint64            `json:"number"`
	Counts   map[string]Counts `json:"counts"` // by Key

	// Asks means that the node has a replica to compare, so the others publish rounds too.
	Asks bool `json:"asks,omitempty"`
	// Heard says what the node had heard of each other node when it began to count. That dates the counts without a common clock.
	Heard map[string]Echo `json:"heard,omitempty"`
}

// Echo names the newest round that a node had received, and how long before it began to count.
type Echo struct {
	Number uint64        `json:"number"`
	Age    time.Duration `json:"age"`
}

// Replica names a replica of the local server.
type Replica struct {
	ID       string // ACCOUNT/STREAM, or the name of a room's stream
	Created  time.Time
	Replicas int
}

// Counter reads rounds from one run of a server. The zero value is ready for use.
type Counter struct {
	earlierMeta metaState
}

// Count returns the counts and the names of the server's replicas of rooms and accounts, by Key, if their stream has several.
// While the server has not applied all settings, or shuts down, isComplete is false, and every count is behind.
func (c *Counter) Count(
	ctx context.Context, server *sys.Monitor, node string, now time.Time,
) (counts map[string]Counts, replicas map[string]Replica, isComplete bool, err error) {
	meta, err := readMeta(ctx, server)
	if err != nil {
		return nil, nil, false, err
	}
	hasAllSettings := meta.hasMadeAll(meta) || meta.hasMadeAll(c.earlierMeta)
	c.earlierMeta = meta
	accounts, err := readAccounts(ctx, server)
	if err != nil {
		return nil, nil, false, err
	}
	counts = map[string]Counts{}
	replicas = map[string]Replica{}
	for _, account := range accounts {
		streams, err := countAccount(ctx, server, account)
		if err != nil {
			return nil, nil, false, err
		}
		for _, s := range streams[:min(len(streams), MaxCounts-len(counts))] {
			counts[s.Key()] = s.counts(node, now)
			replicas[s.Key()] = Replica{ID: s.ID(), Created: s.Created, Replicas: len(s.Group.Peers) + 1}
		}
	}
	after, err := readMeta(ctx, server)
	isComplete = hasAllSettings && err == nil && after.isFollowing()
	for key, count := range counts {
		count.IsBehind = count.IsBehind || !isComplete
		counts[key] = count
	}
	return counts, replicas, isComplete, nil
}

// raftState is a Raft group in /raftz.
type raftState struct {
	Applied      uint64 `json:"applied"`
	Committed    uint64 `json:"committed"`
	IsPaused     bool   `json:"paused"` // the replica copies messages from the leader's store
	IsCatchingUp bool   `json:"catching_up"`
}

// countedStream is a stream between two readings of its Raft group.
type countedStream struct {
	Stream
	before, after raftState
}

func (s countedStream) counts(node string, now time.Time) Counts {
	isCopying := s.before.IsPaused || s.before.IsCatchingUp || s.after.IsPaused || s.after.IsCatchingUp
	c := Counts{
		Messages: s.State.Messages, FirstSeq: s.State.FirstSeq, LastSeq: s.State.LastSeq,
		Applied: s.before.Applied, Committed: s.after.Committed,
		Leads: s.Group.Leader == node, IsBehind: s.Group.Leader == "" || isCopying || s.isMoving() || s.before.Applied == 0,
	}
	if s.State.Messages > 0 {
		c.OldestAge = int64(now.Sub(s.State.OldestAt).Seconds())
	}
	return c
}

func countAccount(ctx context.Context, server *sys.Monitor, natsAccount string) (counted []countedStream, err error) {
	var before, after map[string]map[string]raftState
	if err := monitoring.Get(ctx, server, "/raftz?acc="+natsAccount, &before); err != nil || len(before) == 0 {
		return nil, err
	}
	streams, err := readStreams(ctx, server, natsAccount, "")
	if err != nil {
		return nil, err
	}
	if err := monitoring.Get(ctx, server, "/raftz?acc="+natsAccount, &after); err != nil {
		return nil, fmt.Errorf("after the counts: %w", err)
	}
	for _, s := range streams {
		if s.isCompared() {
			counted = append(counted, countedStream{s, before[natsAccount][s.Group.Name], after[natsAccount][s.Group.Name]})
		}
	}
	return counted, nil
}
