package appstream

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// LoneConsumers returns the durable consumers that have their only replica on node and have delivered at least one
// message. They lose their position if that node's replica of the stream is discarded. The result maps stream names to
// sorted consumer names, and is empty if the node doesn't respond within 2 s.
//
// The response can be very large, so call it only from commands and not from services (see [Retentions]).
func LoneConsumers(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, node string) (map[string][]string, error) {
	byNode, err := requestStreams(ctx, servers, account, sys.JszRequest{Consumers: true, Configs: true})

	lone := map[string][]string{}
	for _, s := range byNode[node] {
		for _, c := range s.Consumers {
			if config := jsapi.ConsumerConfigOf(c.Config); config.Replicas == 1 && config.Durable != "" && c.Delivered.Consumer > 0 {
				lone[s.Name] = append(lone[s.Name], c.Name)
			}
		}
		slices.Sort(lone[s.Name])
	}
	return lone, err
}
