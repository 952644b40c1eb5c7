// Package appstream asks each nats-server for the state of its own replicas of the streams in application accounts.
//
// A stream leader's view of its followers can be wrong, so repairs, rollouts and backups compare these first-hand reports
// instead.
package appstream

import (
	"cmp"
	"regexp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// Replica is what one server says about its own replica of a stream of an application account.
type Replica struct {
	bus.AppStream // without nodes and consumers

	// State contains only the counts and sequence numbers. Its other fields are not set.
	State sys.ReplicaState
	// Created distinguishes the stream from an earlier one with the same name.
	Created time.Time
	// Group names the stream's Raft group, and is set even for a stream with one replica. It is the same in all
	// replicas of a stream.
	Group string
	// OldestAt is the time of the replica's oldest message.
	OldestAt time.Time
	// Replicas is the number of servers that should hold the stream.
	Replicas int
	// IsRaftStopped is set if the replica's Raft group isn't running, for example while its server starts or stops. The server
	// then knows neither the leader nor the number of replicas, so Leader, Replicas and SingleReplica have their zero
	// values.
	IsRaftStopped bool
}

// jsz is a server's JSZ response for one application account. Of the functions that use it, only Retentions requests
// the stream configurations, which applications can make arbitrarily large.
type jsz struct {
	Accounts []struct {
		Name    string         `json:"name"`
		Streams []streamDetail `json:"stream_detail"`
	} `json:"account_details"`
}

type streamDetail struct {
	Name    string    `json:"name"`
	Created time.Time `json:"created"`
	Group   string    `json:"stream_raft_group"` // set even for a stream with one replica
	Config  struct {
		Retention string `json:"retention"`
	} `json:"config"`
	State struct {
		sys.ReplicaState
		Bytes    uint64    `json:"bytes"`
		OldestAt time.Time `json:"first_ts"`
	} `json:"state"`
	Cluster struct {
		Leader string     `json:"leader"`
		Group  string     `json:"raft_group"` // empty with one replica, and while the group does not run
		Peers  []struct{} `json:"replicas"`   // excludes the server itself, unless it knows no leader
	} `json:"cluster"`
}

// replicasOf returns the account's stream replicas that are listed in the response, sorted by name.
func (j jsz) replicasOf(account bus.AppAccount) []Replica {
	replicas := []Replica{}
	for _, details := range j.Accounts {
		if details.Name != account.NATSAccount() {
			continue
		}
		for _, d := range details.Streams {
			replicas = append(replicas, d.replica(account))
		}
	}
	slices.SortFunc(replicas, func(x, y Replica) int { return cmp.Compare(x.Name, y.Name) })
	return replicas
}

// memoryGroupPattern matches the Raft group name of a memory stream (see groupName in nats-server's
// jetstream_cluster.go). A stream's storage type can't change.
var memoryGroupPattern = regexp.MustCompile(`^S-R[0-9]+M-`)

// singleGroupPattern matches the Raft group name of a stream with one replica. The server renames the group when a
// stream is scaled to or from one replica.
var singleGroupPattern = regexp.MustCompile(`^S-R1[FM]-`)

// replica converts a server's JSZ entry for one of the account's streams to a Replica.
func (d streamDetail) replica(account bus.AppAccount) Replica {
	r := Replica{
		Account: account, Name: d.Name, Memory: memoryGroupPattern.MatchString(d.Group), Messages: d.State.Messages, Bytes: d.State.Bytes,
		State: d.State.ReplicaState, Created: d.Created, Group: d.Group, OldestAt: d.State.OldestAt,
	}
	// The entry names the stream's Raft group twice. d.Group is always set, and shows the replica count: a name like
	// S-R1F-... means a single replica. d.Cluster.Group is set only while a Raft group is running, which a single
	// replica never has.
	//
	// So if a stream with several replicas lacks d.Cluster.Group, its Raft group is stopped on this server. The server
	// then wrongly describes itself as the only replica and the leader, so leave those fields unset.
	if r.IsRaftStopped = d.Cluster.Group == "" && !singleGroupPattern.MatchString(d.Group); r.IsRaftStopped {
		return r
	}

	r.SingleReplica = d.Cluster.Group == ""
	r.Leader = d.Cluster.Leader
	r.Replicas = len(d.Cluster.Peers)
	if r.Leader != "" {
		r.Replicas++ // with a known leader, Peers doesn't include the server itself
	}
	return r
}
