package appstream

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/jsapi"
)

// Holding is what one server has of a stream and its consumers.
type Holding struct {
	Name      string               `json:"name"`
	Created   time.Time            `json:"created"`
	State     jsapi.StreamState    `json:"state"`
	Consumers []jsapi.ConsumerInfo `json:"consumer_detail"` // without their configurations
}

// Holdings returns what each server has of an account, by node and stream. The result lacks a node that has not responded within 2 s.
func Holdings(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]map[string]Holding, error) {
	responses, err := askForStreams[Holding](ctx, servers, fmt.Sprintf(`{"account":%q,"streams":true,"consumer":true}`, account.NATSAccount()))
	byNode := map[string]map[string]Holding{}
	for node, streams := range responses {
		byNode[node] = map[string]Holding{}
		for _, s := range streams {
			byNode[node][s.Name] = s
		}
	}
	return byNode, err
}

// askForStreams is like [AskServers], and returns only the streams.
func askForStreams[T any](ctx context.Context, servers sys.AppSurvey, request string) (map[string][]T, error) {
	responses, err := AskServers[struct {
		Accounts []struct {
			Streams []T `json:"stream_detail"`
		} `json:"account_details"`
	}](ctx, servers, request)
	byNode := map[string][]T{}
	for node, r := range responses {
		byNode[node] = nil
		for _, held := range r.Accounts {
			byNode[node] = append(byNode[node], held.Streams...)
		}
	}
	return byNode, err
}
