package appstream

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/jsapi"
)

// LoneConsumers returns, by stream, the sorted names of the durable consumers that have delivered something and have their only replica on
// node. They lose their position with that node's replica of the stream. The result is empty if the node has not responded within 2 s. Like
// [Retentions], it is for commands.
func LoneConsumers(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, node string) (map[string][]string, error) {
	request := fmt.Sprintf(`{"account":%q,"streams":true,"consumer":true,"config":true}`, account.NATSAccount())
	byNode, err := askForStreams[Holding](ctx, servers, request)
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
