package appstream

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// Holding is the state of a stream and its consumers on one server.
type Holding struct {
	Name      string               `json:"name"`
	Created   time.Time            `json:"created"`
	State     jsapi.StreamState    `json:"state"`
	Consumers []jsapi.ConsumerInfo `json:"consumer_detail"` // without their configurations
}

// Holdings returns the state of an account's streams on each server, by node and stream name. Nodes that don't respond
// within 2 s are omitted.
func Holdings(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]map[string]Holding, error) {
	responses, err := requestStreams[Holding](ctx, servers, fmt.Sprintf(`{"account":%q,"streams":true,"consumer":true}`, account.NATSAccount()))

	byNode := map[string]map[string]Holding{}
	for node, streams := range responses {
		byNode[node] = map[string]Holding{}
		for _, s := range streams {
			byNode[node][s.Name] = s
		}
	}
	return byNode, err
}

// requestStreams sends a JSZ request to all servers, and returns the streams in each response by node, decoded as T.
// Nodes that don't respond within 2 s are omitted.
func requestStreams[T any](ctx context.Context, servers sys.AppSurvey, request string) (map[string][]T, error) {
	responses, err := AskServers[struct {
		Accounts []struct {
			Streams []T `json:"stream_detail"`
		} `json:"account_details"`
	}](ctx, servers, request)

	byNode := map[string][]T{}
	for node, response := range responses {
		byNode[node] = nil // a node that responded is listed even if it has no streams
		for _, account := range response.Accounts {
			byNode[node] = append(byNode[node], account.Streams...)
		}
	}
	return byNode, err
}
