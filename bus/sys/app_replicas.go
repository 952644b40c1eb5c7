package sys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
)

// AppReplica is what one server says about its own replica of a stream of an application account.
type AppReplica struct {
	bus.AppStream // without nodes and consumers

	// State has the counts and sequence numbers. Its other fields are not set.
	State ReplicaState
	// Created tells a stream from an earlier one of the same name.
	Created time.Time
	// Group names the stream's Raft group, or would with more replicas. All replicas of a stream have the same.
	Group string
	// OldestAt is the time of the replica's oldest message.
	OldestAt time.Time
	// Replicas is the number of servers that should hold the stream.
	Replicas int
}

// replicasOf returns the replicas of an account in a server's response.
func (j appJsz) replicasOf(account bus.AppAccount) []AppReplica {
	replicas := []AppReplica{}
	for _, held := range j.Accounts {
		if held.Name != account.NATSAccount() {
			continue
		}
		for _, r := range held.Streams {
			servers := len(r.Cluster.Peers)
			if r.Cluster.Leader != "" {
				servers++
			}
			replicas = append(replicas, AppReplica{
				AppStream: r.stream(account), State: r.State.ReplicaState, Created: r.Created, Group: r.Group,
				OldestAt: r.State.OldestAt, Replicas: servers,
			})
		}
	}
	slices.SortFunc(replicas, func(x, y AppReplica) int { return cmp.Compare(x.Name, y.Name) })
	return replicas
}

// Replicas returns each server's own replicas of the streams of an account, by node and sorted by name. The result lacks a node
// that has not responded within 2 s. [AppFaults] tells which replicas are being copied, or are not current.
func (s AppSurvey) Replicas(ctx context.Context, account bus.AppAccount) (map[string][]AppReplica, error) {
	byNode := map[string][]AppReplica{}
	request := fmt.Sprintf(`{"account":%q,"streams":true,"raft":true}`, account.NATSAccount())
	err := requestAll(ctx, s.Conn, map[string]string{s.subjects().jsz: request}, func(r serverResponse[appJsz]) (enough bool) {
		if r.Data != nil && slices.Contains(s.Nodes, r.Server.Name) {
			byNode[r.Server.Name] = r.Data.replicasOf(account)
		}
		return len(byNode) == len(s.Nodes)
	})
	return byNode, err
}

// AppReplicas returns the server's own replicas of the streams of all application accounts, sorted by their full names. If an
// account cannot be read, it returns the others with the error.
func (m *Monitor) AppReplicas(ctx context.Context) (replicas []AppReplica, err error) {
	all, err := m.Jsz(ctx)
	if err != nil {
		return nil, err
	}
	for _, a := range all.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}
		var j appJsz
		err = errors.Join(err, m.get(ctx, "/jsz?streams=true&raft=true&acc="+a.Name, &j))
		replicas = append(replicas, j.replicasOf(account)...)
	}
	slices.SortFunc(replicas, func(x, y AppReplica) int { return cmp.Compare(x.FullName(), y.FullName()) })
	return replicas, err
}

// AppStreams is like [Monitor.AppReplicas], and returns only the streams.
func (m *Monitor) AppStreams(ctx context.Context) (streams []bus.AppStream, err error) {
	replicas, err := m.AppReplicas(ctx)
	for _, r := range replicas {
		streams = append(streams, r.AppStream)
	}
	return streams, err
}
