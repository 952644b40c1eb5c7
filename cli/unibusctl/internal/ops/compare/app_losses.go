package compare

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// reportWait is how long KnownLosses waits for a node, which reports every two seconds.
const reportWait = 5 * time.Second

// KnownLosses returns what the store checks of the named nodes have found in streams of application accounts that have too few
// replicas for a repair, by ACCOUNT/STREAM. Only a node's own check knows that such a stream had more messages. nc is in account
// CTRL. A node whose membership service does not run contributes nothing.
func KnownLosses(ctx context.Context, nc *nats.Conn, names []string) map[string]string {
	losses := map[string]string{}
	sub, err := nc.SubscribeSync(bus.NodeSubjects)
	if err != nil {
		return losses
	}
	defer sub.Unsubscribe() //nolint:errcheck // only fails on a closed connection
	ctx, cancel := context.WithTimeout(ctx, reportWait)
	defer cancel()
	for waiting := slices.Clone(names); len(waiting) > 0; {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			break
		}
		var report struct {
			bus.NodeReport
			Unrepaired map[string]string `json:"unrepaired"`
		}
		if json.Unmarshal(m.Data, &report) != nil {
			continue
		}
		waiting = slices.DeleteFunc(waiting, func(name string) bool { return name == report.Node })
		for stream, what := range report.Unrepaired {
			losses[stream] = report.Node + " has lost messages of it: " + what
		}
	}
	return losses
}

// addKnownLosses notes the losses of the streams with one replica, which no comparison can find.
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
