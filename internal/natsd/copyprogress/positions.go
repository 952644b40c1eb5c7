// Package copyprogress reports a server's progress while it copies stream replicas from the other nodes, for both rooms and
// application accounts. It only queries nats-server, so it works whichever unibus release the nodes run.
package copyprogress

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// minBacklog is how many bytes a replica must be missing to count as being copied, unless its server reports the copy
// itself. It excludes followers that have merely missed a few writes.
const minBacklog = 1 << 20

// Position is how much one server has of a stream.
type Position struct {
	Group    string // the stream's Raft group, which changes if the stream is recreated or scaled to or from one replica
	LastSeq  uint64
	Bytes    uint64
	IsLeader bool
	Peers    []string // the other nodes that should have a replica
}

// Server is one server's report about its own replicas.
type Server struct {
	ID       string              // changes with each start
	Replicas map[string]Position // by stream name, in the same form as in sys.StoreFault
}

// Positions holds the reports of the servers that responded, by node.
type Positions map[string]Server

// Read asks the servers how much they have of each stream. Nodes that don't respond within 2 s are omitted.
func Read(ctx context.Context, servers sys.AppSurvey) (Positions, error) {
	responses, err := servers.Jsz(ctx, sys.JszRequest{AllAccounts: true, Streams: true})
	positions := Positions{}
	for node, j := range responses {
		positions[node] = newServer(j, node)
	}
	return positions, err
}

// newServer converts node's JSZ response to a Server. Streams in application accounts are keyed by ACCOUNT/STREAM, and
// other streams by their plain name.
func newServer(j *sys.Jsz, node string) Server {
	server := Server{ID: j.ServerID, Replicas: map[string]Position{}}
	for _, account := range j.Accounts {
		for _, s := range account.Streams {
			server.Replicas[account.FullName(s.Name)] = Position{
				Group: s.Cluster.Group, LastSeq: s.State.LastSeq, Bytes: s.Bytes(), Peers: s.Cluster.PeerNames(),
				IsLeader: s.Cluster.Group != "" && s.Cluster.Leader == node,
			}
		}
	}
	return server
}

// Goals returns the positions that node must reach to be up to date, by stream. For each stream that should have a
// replica on node, the goal is the position of the most advanced peer.
func (p Positions) Goals(node string) map[string]Position {
	goals := map[string]Position{}
	for reporter, server := range p {
		for stream, position := range server.Replicas {
			goal, isKnown := goals[stream]
			isFurthest := !isKnown || position.LastSeq > goal.LastSeq
			if reporter != node && isFurthest && slices.Contains(position.Peers, node) {
				goals[stream] = position
			}
		}
	}
	return goals
}

// IsLeaderless reports whether the stream exists on some server, but no server claims to be its leader. The followers'
// reports don't count, because followers keep naming a leader that is gone.
func (p Positions) IsLeaderless(stream string) bool {
	exists := false
	for _, server := range p {
		position, hasReplica := server.Replicas[stream]
		if position.IsLeader {
			return false
		}
		exists = exists || hasReplica
	}
	return exists
}

// Measure returns the sorted names of the streams that node is copying from its peers, and how many of its total bytes
// it already has. faults are the problems that node's server reports.
//
// A server reports a copy (FaultCopying) only once it has begun. Before that, it reports that it lacks the list of
// streams, and later that the replica is missing or not current. So any fault other than a failed write may indicate a
// copy.
func (p Positions) Measure(node string, faults []sys.StoreFault) (copying []string, progress bus.CopyProgress) {
	isFaulty := map[string]bool{}
	copyHasBegun := map[string]bool{}
	for _, f := range faults {
		isFaulty[f.Stream] = isFaulty[f.Stream] || f.Kind != sys.FaultWriteFailed
		copyHasBegun[f.Stream] = copyHasBegun[f.Stream] || f.Kind == sys.FaultCopying
	}

	// A fault without a stream name applies to the whole server.
	isServerBehind := isFaulty[""]

	// A stream's goal is the position of its most advanced peer. A replica that lacks only a few writes isn't being
	// copied, unless its server says so.
	for stream, goal := range p.Goals(node) {
		local := p[node].Replicas[stream]
		isBehind := (isFaulty[stream] || isServerBehind) && local.LastSeq < goal.LastSeq
		hasBacklog := copyHasBegun[stream] || local.Bytes+minBacklog <= goal.Bytes

		progress.TotalBytes += goal.Bytes
		if isBehind && hasBacklog {
			copying = append(copying, stream)
			progress.Bytes += min(local.Bytes, goal.Bytes)
		} else {
			progress.Bytes += goal.Bytes // streams that aren't being copied count as complete
		}
	}
	slices.Sort(copying)
	return copying, progress
}
