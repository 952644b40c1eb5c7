package compare

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
)

const (
	// reportWait is how long the deep check waits for the nodes' reports. Each node publishes one every two seconds.
	reportWait = 5 * time.Second
	// InspectionWait is long enough for a node that has just started to inspect its store.
	InspectionWait = 90 * time.Second
)

// KnownLosses returns descriptions of the lost messages in application streams that have too few replicas to be
// repaired, keyed by ACCOUNT/STREAM. nc must be in account CTRL.
//
// Only a node's own store check (a scan of its files) knows about such a loss. So KnownLosses listens to the nodes'
// periodic reports, until all of nodeNames have inspected their stores or timeout has passed. uninspected lists those
// that haven't, or whose membership service isn't running.
func KnownLosses(
	ctx context.Context, nc *nats.Conn, nodeNames []string, timeout time.Duration,
) (losses map[string]string, uninspected []string) {
	losses, uninspected = map[string]string{}, slices.Clone(nodeNames)
	sub, err := nc.SubscribeSync(protocol.NodeSubjects)
	if err != nil {
		return losses, uninspected
	}
	defer sub.Unsubscribe() //nolint:errcheck // only fails on a closed connection

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for len(uninspected) > 0 {
		msg, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			break
		}

		var report struct {
			protocol.NodeReport
			Unrepaired    map[string]string `json:"unrepaired"`
			IsUninspected bool              `json:"uninspected"` // rc.7 nodes don't send it
		}
		if json.Unmarshal(msg.Data, &report) != nil {
			continue
		}

		if !report.IsUninspected {
			uninspected = slices.DeleteFunc(uninspected, func(name string) bool { return name == report.Node })
		}
		for stream, description := range report.Unrepaired {
			losses[stream] = report.Node + " has lost messages of it: " + description
		}
	}
	return losses, uninspected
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

	losses, _ := KnownLosses(ctx, nc, holders, reportWait) // a holder may be down, so don't insist on its report
	for i, c := range compared {
		if c.Replicas == 1 {
			compared[i].Lost = losses[c.Stream]
		}
	}
}
