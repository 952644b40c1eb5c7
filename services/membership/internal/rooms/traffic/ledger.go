package traffic

import (
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/natsd/stream"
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
	// balance is the number of messages that users have sent, and that were neither delivered to a service nor
	// counted as plain yet. The servers are not read at the same instant, so until the next period it is off by the
	// messages in between.
	balance int64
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

// countPlain estimates how many messages went to plain (non-durable) rooms in one period. No service sees those
// messages, so it subtracts: of all the messages that users sent, those that weren't delivered to a unibus service were
// plain.
//
// The servers aren't read at the same instant, so a message can count as sent in one period, and as delivered in the
// next. l.balance carries that difference over. The result includes only the messages that are certainly plain. For
// example, with 1000 sent and 10 delivered, the surplus is 990. Up to 30 of those are held back, and the result is 960.
func (l *ledger) countPlain(flow Flow) int64 {
	surplus := flow.Sent - flow.Delivered
	oldDeficit := min(0, l.balance)
	l.balance += surplus
	// Hold back the messages that may only just have reached a service. Those are spread evenly over the nodes
	// (stream.Replicas), and the share that went to the sender's own node is already in flow.Delivered. So there are at
	// most that many times flow.Delivered.
	maybeInFlight := min(max(0, surplus), stream.Replicas*flow.Delivered)
	count := max(0, l.balance-maybeInFlight)
	// Carry over the rest. It can be negative, if we saw deliveries but missed their sender, such as a service or a
	// user on an unresponsive node. Such a deficit would hide later plain messages, so two floors limit it.
	l.balance = max(l.balance-count, // the actual remainder
		min(0, surplus)+oldDeficit/2, // floor 1: this period's deficit, plus only half of the older one
		-flow.Delivered)              // floor 2: no more than this period's deliveries
	return count
}
