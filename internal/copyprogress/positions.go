// Package copyprogress reports a server's progress while it copies stream replicas from the other nodes, for both rooms and
// application accounts. It only queries nats-server, so it works whichever unibus release the nodes run.
package copyprogress

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
)

// minBacklog is how many bytes a replica must lack to count as being copied, unless its server says so itself. A follower that has
// merely missed a few writes is not current either.
const minBacklog = 1 << 20

// Position is how much one server has of a stream.
type Position struct {
	Group    string // the stream's Raft group; a stream that is made anew, or scaled from or to one replica, gets another
	LastSeq  uint64
	Bytes    uint64
	IsLeader bool
	Peers    []string // the other nodes that should have a replica
}

// Server is what one server says about its own replicas.
type Server struct {
	ID       string              // changes with each start
	Replicas map[string]Position // by the name that a sys.StoreFault has
}

// Positions has the servers that have responded, by node.
type Positions map[string]Server

type jsz struct {
	ServerID string `json:"server_id"`
	Accounts []struct {
		Name    string         `json:"name"`
		Streams []streamDetail `json:"stream_detail"`
	} `json:"account_details"`
}

type streamDetail struct {
	Name  string `json:"name"`
	State struct {
		LastSeq uint64 `json:"last_seq"`
		Bytes   uint64 `json:"bytes"`
	} `json:"state"`
	Cluster struct {
		Group  string `json:"raft_group"` // empty with one replica, and while the group does not run
		Leader string `json:"leader"`
		Peers  []struct {
			Node string `json:"name"`
		} `json:"replicas"`
	} `json:"cluster"`
}

// Read asks the servers for all their replicas. The result lacks a node that has not responded within 2 s.
func Read(ctx context.Context, servers sys.AppSurvey) (Positions, error) {
	responses, err := appstream.AskServers[jsz](ctx, servers, `{"accounts":true,"streams":true}`)
	positions := Positions{}
	for node, j := range responses {
		positions[node] = j.server(node)
	}
	return positions, err
}

func (j *jsz) server(node string) Server {
	server := Server{ID: j.ServerID, Replicas: map[string]Position{}}
	for _, a := range j.Accounts {
		for _, d := range a.Streams {
			name := d.Name
			if account, isApp := bus.AppAccountOf(a.Name); isApp {
				name = bus.AppStream{Account: account, Name: d.Name}.FullName()
			}
			server.Replicas[name] = d.position(node)
		}
	}
	return server
}

func (d streamDetail) position(node string) Position {
	p := Position{Group: d.Cluster.Group, LastSeq: d.State.LastSeq, Bytes: d.State.Bytes}
	p.IsLeader = p.Group != "" && d.Cluster.Leader == node
	for _, peer := range d.Cluster.Peers {
		p.Peers = append(p.Peers, peer.Node)
	}
	return p
}

// Goals returns what a node must have in order to be current: for each stream of which it should have a replica, the position of the
// other server that is furthest.
func (p Positions) Goals(node string) map[string]Position {
	goals := map[string]Position{}
	for other, server := range p {
		for stream, position := range server.Replicas {
			goal, isKnown := goals[stream]
			isFurthest := !isKnown || position.LastSeq > goal.LastSeq
			if other != node && isFurthest && slices.Contains(position.Peers, node) {
				goals[stream] = position
			}
		}
	}
	return goals
}

// IsLeaderless reports whether a server has the stream, and none says that it is the leader. What followers say does not count,
// because they still name a leader that is gone.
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

// Measure returns the streams that a node is copying, sorted, and how much it has of all its data. faults are those that its server
// reports.
//
// A server says that it copies only once it has begun. Before, it calls the replica missing or not current, and at first it reports
// only that it lacks the list of streams.
func (p Positions) Measure(node string, faults []sys.StoreFault) (streams []string, progress bus.CopyProgress) {
	isFaulty := map[string]bool{}
	hasBegun := map[string]bool{}
	for _, f := range faults {
		isFaulty[f.Stream] = isFaulty[f.Stream] || f.Kind != sys.FaultWriteFailed
		hasBegun[f.Stream] = hasBegun[f.Stream] || f.Kind == sys.FaultCopying
	}
	isServerBehind := isFaulty[""]
	for stream, goal := range p.Goals(node) {
		own := p[node].Replicas[stream]
		isBehind := (isFaulty[stream] || isServerBehind) && own.LastSeq < goal.LastSeq
		hasBacklog := hasBegun[stream] || own.Bytes+minBacklog <= goal.Bytes
		progress.TotalBytes += goal.Bytes
		if isBehind && hasBacklog {
			streams = append(streams, stream)
			progress.Bytes += min(own.Bytes, goal.Bytes)
		} else {
			progress.Bytes += goal.Bytes
		}
	}
	slices.Sort(streams)
	return streams, progress
}
