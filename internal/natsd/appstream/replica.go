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

// replicasOf returns the account's stream replicas that are listed in a server's response, sorted by name.
func replicasOf(response *sys.Jsz, account bus.AppAccount) []Replica {
	replicas := []Replica{}
	for _, s := range response.StreamsOf(account.NATSAccount()) {
		replicas = append(replicas, newReplica(s, account))
	}
	slices.SortFunc(replicas, func(x, y Replica) int { return cmp.Compare(x.Name, y.Name) })
	return replicas
}

// singleGroupPattern matches the Raft group name of a stream with one replica. The server renames the group when a
// stream is scaled to or from one replica.
var singleGroupPattern = regexp.MustCompile(`^S-R1[FM]-`)

// newReplica converts a server's JSZ entry for one of the account's streams to a Replica.
func newReplica(s sys.JszStream, account bus.AppAccount) Replica {
	r := Replica{
		Account: account, Name: s.Name, Memory: s.IsInMemory(), Messages: s.State.Messages, Bytes: s.Bytes(),
		State: s.Counts(), Created: s.Created, Group: s.RaftGroup, OldestAt: s.State.FirstTime,
	}
	// The entry names the stream's Raft group twice. s.RaftGroup is always set, and shows the replica count: a name like
	// S-R1F-... means a single replica. s.Cluster.Group is set only while a Raft group is running, which a single
	// replica never has.
	//
	// So if a stream with several replicas lacks s.Cluster.Group, its Raft group is stopped on this server. The server
	// then wrongly describes itself as the only replica and the leader, so leave those fields unset.
	r.IsRaftStopped = s.Cluster.Group == "" && !singleGroupPattern.MatchString(s.RaftGroup)
	if r.IsRaftStopped {
		return r
	}

	r.SingleReplica = s.Cluster.Group == ""
	r.Leader = s.Cluster.Leader
	r.Replicas = len(s.Cluster.Replicas)
	if r.Leader != "" {
		r.Replicas++ // with a known leader, the list doesn't include the server itself
	}
	return r
}
