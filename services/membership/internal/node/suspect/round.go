package suspect

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// This file reads the counts of the local server together with their positions in the Raft logs.

// MaxCounts limits the number of replicas in one message, to keep it below the servers' max_payload.
const MaxCounts = 5000

// Round is a message with one node's counts for all of its replicas.
type Round struct {
	Node     string            `json:"round_of"`
	ServerID string            `json:"server_id"`
	Number   uint64            `json:"number"`
	Counts   map[string]Counts `json:"counts"` // by Key

	// WantsRounds means that the node has a replica to compare, so its peers should publish rounds too.
	WantsRounds bool `json:"asks,omitempty"`
	// LastReceived identifies the newest round that the node had received from each peer when it began to count. It
	// lets the peers work out when the counts were taken, without a common clock.
	LastReceived map[string]Echo `json:"heard,omitempty"`
}

// Echo identifies a round that a node has received. Age is the time between that round's arrival and the start of the
// node's own count.
type Echo struct {
	Number uint64        `json:"number"`
	Age    time.Duration `json:"age"`
}

// Replica identifies a replica on the local server.
type Replica struct {
	ID       string // ACCOUNT/STREAM, or the name of a room's stream
	Created  time.Time
	Replicas int
}

// Counter reads the counts for rounds from one run of a server. The zero value is ready for use.
type Counter struct {
	previousMeta metaState
}

// Count returns the message counts and identities of the local server's replicas, both by [Key]. It covers replicated
// room and application streams, up to MaxCounts. isComplete is false if the server is still creating its streams and
// consumers, or is shutting down. Every count is then marked IsBehind, so that no comparison relies on it.
func (c *Counter) Count(
	ctx context.Context, server *sys.Monitor, node string, now time.Time,
) (counts map[string]Counts, replicas map[string]Replica, isComplete bool, err error) {
	meta, err := readMeta(ctx, server)
	if err != nil {
		return nil, nil, false, err
	}

	// The server creates streams and consumers by applying its meta log, and meta is a snapshot of its progress. Check
	// that it has applied its whole current log. A log that keeps growing may never be fully applied, so it is also
	// enough to have applied the log as it was at the previous call.
	hasCreatedStreams := meta.hasAppliedLogOf(meta) || meta.hasAppliedLogOf(c.previousMeta)
	c.previousMeta = meta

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
			counts[s.Key()] = s.toCounts(node, now)
			replicas[s.Key()] = Replica{ID: s.ID(), Created: s.Created, Replicas: len(s.Group.Peers) + 1} // Peers omits this node
		}
	}

	// A server that is shutting down closes its streams while it still responds, so check its state again.
	metaAfter, err := readMeta(ctx, server)
	isComplete = hasCreatedStreams && err == nil && metaAfter.isActive()
	for key, count := range counts {
		count.IsBehind = count.IsBehind || !isComplete
		counts[key] = count
	}
	return counts, replicas, isComplete, nil
}

// countedStream is a stream between two readings of its Raft group.
type countedStream struct {
	Stream
	before, after sys.RaftGroup
}

// toCounts converts the stream's state on the given node to Counts. They are marked IsBehind if the replica has no
// leader, is catching up or being moved, or hasn't applied any Raft entry yet.
func (s countedStream) toCounts(node string, now time.Time) Counts {
	// before and after are the stream's Raft state just before and after its message counts were read, so the counts
	// are from a log index between Applied and Committed.
	isCopying := s.before.IsPaused || s.before.IsCatchingUp || s.after.IsPaused || s.after.IsCatchingUp
	counts := Counts{
		Messages: s.State.Messages, FirstSeq: s.State.FirstSeq, LastSeq: s.State.LastSeq,
		Applied: s.before.Applied, Committed: s.after.Committed,
		Leads:    s.Group.Leader == node,
		IsBehind: s.Group.Leader == "" || isCopying || s.isMoving() || s.before.Applied == 0,
	}
	if s.State.Messages > 0 {
		counts.OldestAge = int64(now.Sub(s.State.FirstTime).Seconds())
	}
	return counts
}

// countAccount returns the state of the replicated room or application streams in one NATS account, for comparing their
// message counts with other nodes. It reads the Raft state before and after the streams, so each count is known to be
// from a Raft log index between the two.
func countAccount(ctx context.Context, server *sys.Monitor, natsAccount string) (counted []countedStream, err error) {
	before, err := server.RaftGroups(ctx, natsAccount, "" /* all groups */)
	if err != nil || len(before) == 0 {
		return nil, err
	}

	streams, err := readStreams(ctx, server, sys.JszRequest{Account: natsAccount})
	if err != nil {
		return nil, err
	}

	after, err := server.RaftGroups(ctx, natsAccount, "" /* all groups */)
	if err != nil {
		return nil, fmt.Errorf("after the counts: %w", err)
	}

	for _, s := range streams {
		if s.shouldCompare() {
			counted = append(counted, countedStream{s, before[s.Group.Name], after[s.Group.Name]})
		}
	}
	return counted, nil
}
