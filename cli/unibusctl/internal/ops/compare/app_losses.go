package compare

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// reportWait is how long KnownLosses waits for the nodes' reports. Each node publishes a report every two seconds.
const reportWait = 5 * time.Second

// KnownLosses returns descriptions of the lost messages in application streams that have too few replicas to be
// repaired, keyed by ACCOUNT/STREAM. Only a node's own store check (a scan of its files) knows about such a loss, so
// KnownLosses listens for the nodes' periodic reports until all of nodeNames have reported or reportWait has passed.
//
// nc must be in account CTRL. The result is best effort: a node whose membership service isn't running contributes
// nothing.
func KnownLosses(ctx context.Context, nc *nats.Conn, nodeNames []string) map[string]string {
	losses := map[string]string{}
	sub, err := nc.SubscribeSync(bus.NodeSubjects)
	if err != nil {
		return losses
	}
	defer sub.Unsubscribe() //nolint:errcheck // only fails on a closed connection

	ctx, cancel := context.WithTimeout(ctx, reportWait)
	defer cancel()
	for waiting := slices.Clone(nodeNames); len(waiting) > 0; {
		msg, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			break
		}

		var report struct {
			bus.NodeReport
			Unrepaired map[string]string `json:"unrepaired"`
		}
		if json.Unmarshal(msg.Data, &report) != nil {
			continue
		}

		waiting = slices.DeleteFunc(waiting, func(name string) bool { return name == report.Node })
		for stream, description := range report.Unrepaired {
			losses[stream] = report.Node + " has lost messages of it: " + description
		}
	}
	return losses
}

// addKnownLosses sets Lost in the results of single-replica streams whose node reports that it has lost messages. Such
// a stream has no second replica, so a comparison can't find the loss.
func addKnownLosses(ctx context.Context, nc *nats.Conn, compared []AppComparison) {
	var holders []string
	for _, c := range compared {
		if c.Replicas == 1 {
			holders = append(holders, c.Nodes...)
		}
	}

	losses := KnownLosses(ctx, nc, holders)
	for i, c := range compared {
		if c.Replicas == 1 {
			compared[i].Lost = losses[c.Stream]
		}
	}
}
