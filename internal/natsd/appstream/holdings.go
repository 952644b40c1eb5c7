package appstream

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// Holdings returns the state of an account's streams and their consumers on each server, by node and stream name, without
// configurations. Nodes that don't respond within 2 s are omitted.
func Holdings(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]map[string]sys.JszStream, error) {
	responses, err := requestStreams(ctx, servers, account, sys.JszRequest{Consumers: true})

	byNode := map[string]map[string]sys.JszStream{}
	for node, streams := range responses {
		byNode[node] = map[string]sys.JszStream{}
		for _, s := range streams {
			byNode[node][s.Name] = s
		}
	}
	return byNode, err
}

// requestStreams asks all servers for an account's streams, with the details that request selects, and returns them by
// node. Nodes that don't respond within 2 s are omitted.
func requestStreams(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, request sys.JszRequest) (map[string][]sys.JszStream, error) {
	request.Account, request.Streams = account.NATSAccount(), true
	responses, err := servers.Jsz(ctx, request)

	byNode := map[string][]sys.JszStream{}
	for node, response := range responses {
		byNode[node] = response.StreamsOf(request.Account) // a node that responded is listed even if it has no streams
	}
	return byNode, err
}
