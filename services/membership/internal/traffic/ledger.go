package traffic

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// Interval is the time between two measurements. All nodes measure at its multiples.
const Interval = 10 * time.Second

// ledger finds the messages of plain rooms in the flows of all nodes. One node's flow cannot tell: the recorders share a queue
// group, so a durable room's message that was sent to one node is delivered on any of them.
//
// Every node keeps the same ledger, and the first by name reports the result.
type ledger struct {
	periods map[int64]*period // by the Unix time of their end
	// uncounted is what users have sent beyond the deliveries and the count so far. The servers are not read at the same instant,
	// so it is off in either direction by the messages in between, until the next period.
	uncounted int64
}

// period is the sum of the flows that have arrived at one tick.
type period struct {
	Flow
	firstNode string
}

func (l *ledger) add(node string, flow Flow, arrivedAt time.Time) {
	end := arrivedAt.Round(Interval).Unix()
	p := l.periods[end]
	if p == nil {
		p = &period{firstNode: node}
		l.periods[end] = p
	}
	p.firstNode = min(p.firstNode, node)
	p.Sent += flow.Sent
	p.Delivered += flow.Delivered
}

// settle returns the messages that node is to report. It leaves the period that ends now, whose flows are still arriving.
func (l *ledger) settle(node string, now time.Time) (messages int64) {
	for _, end := range slices.Sorted(maps.Keys(l.periods)) {
		if end >= now.Round(Interval).Unix() {
			break
		}
		p := l.periods[end]
		delete(l.periods, end)
		count := l.count(p.Flow)
		if p.firstNode == node {
			messages += count
		}
	}
	return messages
}

// count returns the messages of plain rooms that are certain after one more period.
func (l *ledger) count(flow Flow) int64 {
	surplus := flow.Sent - flow.Delivered
	oldDeficit := min(0, l.uncounted)
	l.uncounted += surplus
	// Part of the surplus may have reached a service just after its server was read. The sender's own node has read its share
	// of such messages, which bounds the rest.
	doubtful := min(max(0, surplus), stream.Replicas*flow.Delivered)
	count := max(0, l.uncounted-doubtful)
	// What a service or a silent node has sent is never made up, and must not hide plain messages for long. So a deficit fades,
	// and never exceeds the period's deliveries.
	l.uncounted = max(l.uncounted-count, min(0, surplus)+oldDeficit/2, -flow.Delivered)
	return count
}
