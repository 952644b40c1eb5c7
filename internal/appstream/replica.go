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
	"unibus.internal/bus/sys"
)

// Replica is what one server says about its own replica of a stream of an application account.
type Replica struct {
	bus.AppStream // without nodes and consumers

	// State has the counts and sequence numbers. Its other fields are not set.
	State sys.ReplicaState
	// Created tells a stream from an earlier one of the same name.
	Created time.Time
	// Group names the stream's Raft group, and is set even for a stream with one replica. It is the same in all
	// replicas of a stream.
	Group string
	// OldestAt is the time of the replica's oldest message.
	OldestAt time.Time
	// Replicas is the number of servers that should hold the stream.
	Replicas int
	// IsIdle says that the replica's Raft group does not run, as while its server starts or stops. The server then knows neither the
	// leader nor the number of replicas, so Leader, Replicas and SingleReplica have their zero values.
	IsIdle bool
}

// jsz is a server's JSZ about one application account. Only Retentions asks for the configurations of streams, which the account's
// programs can make as large as they like.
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
		Peers  []struct{} `json:"replicas"`   // without the server itself, unless it knows no leader
	} `json:"cluster"`
}

// replicasOf returns the replicas of an account, sorted by name.
func (j jsz) replicasOf(account bus.AppAccount) []Replica {
	replicas := []Replica{}
	for _, held := range j.Accounts {
		if held.Name != account.NATSAccount() {
			continue
		}
		for _, d := range held.Streams {
			replicas = append(replicas, d.replica(account))
		}
	}
	slices.SortFunc(replicas, func(x, y Replica) int { return cmp.Compare(x.Name, y.Name) })
	return replicas
}

// memoryGroupPattern matches the group of a memory stream (nats-server jetstream_cluster.go, groupName). A stream cannot change
// its kind of storage.
var memoryGroupPattern = regexp.MustCompile(`^S-R[0-9]+M-`)

// singleGroupPattern matches the group of a stream with one replica. The server renames a group that is scaled to or from one.
var singleGroupPattern = regexp.MustCompile(`^S-R1[FM]-`)

func (d streamDetail) replica(account bus.AppAccount) Replica {
	r := Replica{
		AppStream: bus.AppStream{
			Account: account, Name: d.Name, Memory: memoryGroupPattern.MatchString(d.Group), Messages: d.State.Messages, Bytes: d.State.Bytes,
		},
		State: d.State.ReplicaState, Created: d.Created, Group: d.Group, OldestAt: d.State.OldestAt,
	}
	// A server describes every replica without a running group as the only one, and itself as its leader.
	if r.IsIdle = d.Cluster.Group == "" && !singleGroupPattern.MatchString(d.Group); r.IsIdle {
		return r
	}
	r.SingleReplica = d.Cluster.Group == ""
	r.Leader = d.Cluster.Leader
	r.Replicas = len(d.Cluster.Peers)
	if r.Leader != "" {
		r.Replicas++
	}
	return r
}
