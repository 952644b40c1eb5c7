package traffic

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// Interval is the time between two measurements. All nodes measure at its multiples.
const Interval = 10 * time.Second

// ledger derives the number of messages in plain (non-durable) rooms from the flows of all nodes. One node's flow is
// not enough: the services that store durable rooms' messages share a queue group, so a message sent to one node may be
// delivered on any.
//
// Every node keeps the same ledger, and the first node by name reports the result.
type ledger struct {
	periods map[int64]*period // by the Unix time of their end
	// uncounted is the number of messages that users have sent, and that were neither delivered to a service nor
	// counted as plain yet. The servers are not read at the same instant, so until the next period it is off by the
	// messages in between.
	uncounted int64
}

// period is the sum of the flows that all nodes reported for one interval.
type period struct {
	Flow
	firstNode string // the first by name of those nodes, which reports the period
}

// add adds a node's message counts to the period that ends nearest to arrivedAt. It also tracks the first node by name
// among those that contributed, which is the one to report the period.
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

// settle removes the finished periods from the ledger, and returns how many messages went to plain (non-durable) rooms
// in them. Every node has the same ledger, so only one reports each period: the result covers the periods whose first
// node by name is node. It skips the period that ends now, whose counts are still arriving from other nodes.
func (l *ledger) settle(node string, now time.Time) (messages int64) {
	for _, end := range slices.Sorted(maps.Keys(l.periods)) {
		if end >= now.Round(Interval).Unix() {
			break
		}

		p := l.periods[end]
		delete(l.periods, end)
		count := l.countPlain(p.Flow) // on every node, to keep the ledgers in step
		if p.firstNode == node {
			messages += count
		}
	}
	return messages
}

// countPlain takes one period's cluster-wide flow, and returns how many more messages are now certain to have gone to
// plain (non-durable) rooms. Those are the messages that users sent but no unibus service received. The uncertain
// remainder is carried over to the next period in l.uncounted.
func (l *ledger) countPlain(flow Flow) int64 {
	surplus := flow.Sent - flow.Delivered
	previousDeficit := min(0, l.uncounted)
	l.uncounted += surplus
	// The servers aren't read at the same instant, so hold back the part of the surplus that may have reached a service
	// just after its server was read. About one in stream.Replicas such messages goes to the sender's own node, which
	// has counted it as delivered. So the deliveries times the number of nodes is an upper bound.
	maybeInFlight := min(max(0, surplus), stream.Replicas*flow.Delivered)
	count := max(0, l.uncounted-maybeInFlight)
	// A negative remainder comes from deliveries whose sender wasn't counted, such as a service or a user on an
	// unresponsive node. This deficit must not hide plain messages for long, so it halves in each period, and never
	// exceeds the period's deliveries.
	l.uncounted = max(l.uncounted-count, min(0, surplus)+previousDeficit/2, -flow.Delivered)
	return count
}
