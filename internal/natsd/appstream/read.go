package appstream

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// ReplicasByNode returns the replicas of an account's streams as each server reports them, by node and sorted by name.
// Nodes that don't respond within 2 s are omitted. Use [sys.AppFaults] to learn which replicas are being copied or
// aren't current.
func ReplicasByNode(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string][]Replica, error) {
	responses, err := servers.Jsz(ctx, sys.JszRequest{Account: account.NATSAccount(), Streams: true, RaftGroups: true})
	byNode := map[string][]Replica{}
	for node, response := range responses {
		byNode[node] = replicasOf(response, account)
	}
	return byNode, err
}

// LocalReplicas returns one server's replicas of the streams in all application accounts, sorted by full name. If an
// account can't be read, it returns the other accounts' replicas together with the error.
func LocalReplicas(ctx context.Context, server *sys.Monitor) (replicas []Replica, err error) {
	overview, err := server.Jsz(ctx)
	if err != nil {
		return nil, err
	}

	for _, a := range overview.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}
		details, readErr := server.ReadJsz(ctx, sys.JszRequest{Account: a.Name, Streams: true, RaftGroups: true})
		err = errors.Join(err, readErr)
		replicas = append(replicas, replicasOf(&details, account)...)
	}

	slices.SortFunc(replicas, func(x, y Replica) int { return cmp.Compare(x.FullName(), y.FullName()) })
	return replicas, err
}
