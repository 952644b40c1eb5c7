package traffic

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// Interval is the time between two measurements. All nodes measure at its multiples.
const Interval = 10 * time.Second

// ledger finds the messages of plain rooms in the flows of all nodes. The flow of one node is not enough: the recorders share
// a queue group, so a durable room's message that was sent to one node is delivered on any of them.
//
// Every node keeps the same ledger, and the first by name reports the result.
type ledger struct {
	periods map[int64]*period // by the Unix time of their end
	// uncounted is the number of messages that users have sent, and that were neither delivered to a service nor
	// counted as plain yet. The servers are not read at the same instant, so until the next period it is too high
	// or too low by the messages in between.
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
	// Part of the surplus may consist of messages that reached a service just after that service's server was read. The
	// sender's own node gets about its share of such messages and has counted them, so the deliveries bound their number.
	doubtful := min(max(0, surplus), stream.Replicas*flow.Delivered)
	count := max(0, l.uncounted-doubtful)
	// Deliveries of what a service or a silent node has sent are never matched by sent messages, and this deficit must not hide
	// plain messages for long. So it halves in each period, and never exceeds the period's deliveries.
	l.uncounted = max(l.uncounted-count, min(0, surplus)+oldDeficit/2, -flow.Delivered)
	return count
}
