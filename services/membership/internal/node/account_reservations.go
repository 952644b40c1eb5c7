package node

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

// Only a stream's configuration shows its max_bytes, and applications can make configurations so large that a response
// over NATS would cost this service its connection. So each node reads the configurations of its own replicas over
// HTTP, and publishes only the sums.

// accountReservations holds one node's reserved and used storage for each account that has a replica there. A nil value
// means unknown.
type accountReservations map[bus.AppAccount]*bus.AppReservations

// measureReservations adds up, for each application account with replicas on this node, the storage that those replicas
// reserve or use. An account whose streams can't be read gets a nil entry. The whole result is nil if it is unknown
// which replicas this node has.
func (c *appCollector) measureReservations(ctx context.Context) accountReservations {
	// c.replicas is the last known list of local replicas. If it is empty and the last poll failed, that means
	// "unknown" rather than "none".
	if c.replicas == nil && !c.lastPollSucceeded {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	// Fetch the streams of each account once.
	byAccount := accountReservations{}
	for _, r := range c.replicas {
		if _, isMeasured := byAccount[r.Account]; isMeasured {
			continue
		}
		byAccount[r.Account] = nil // stays nil if the request fails
		if streamInfos, err := c.monitor.Streams(ctx, r.Account.NATSAccount()); err == nil {
			byAccount[r.Account] = sumReplicas(streamInfos)
		}
	}
	return byAccount
}

// sumReplicas adds up the storage of replicas. A stream with max_bytes counts with that limit, and any other with its
// current size.
func sumReplicas(replicas []sys.JszStream) *bus.AppReservations {
	var sum bus.AppReservations
	for _, r := range replicas {
		total := &sum.Disk
		if r.Config.Storage == "memory" {
			total = &sum.Memory
		}
		if r.Config.MaxBytes <= 0 {
			total.Unreserved += int64(r.State.Bytes)
			continue
		}
		total.Reserved += r.Config.MaxBytes

		// Flag a stream that is over 80% full, unless it is designed to stay full by discarding old messages.
		isMeantToBeFull := r.Config.Retention == "limits" && r.Config.Discard == "old"
		if !isMeantToBeFull && int64(r.State.Bytes) > r.Config.MaxBytes/5*4 {
			total.Filling = true
		}
	}
	return &sum
}

// AppReservations returns an account's reserved and used storage, summed over the latest stats of all nodes. It returns
// nil while any node's share is unknown.
func (n *Node) AppReservations(account bus.AppAccount) *bus.AppReservations {
	n.mu.Lock()
	defer n.mu.Unlock()

	if len(n.allNodes) == 0 {
		return nil
	}

	var sum bus.AppReservations
	for _, p := range n.allNodes {
		stats := n.stats[p.Node]
		if stats == nil || stats.Reservations == nil {
			return nil
		}

		// An account without an entry has no replicas on that node. A nil entry means that the node couldn't measure
		// them.
		part, hasReplicas := stats.Reservations[account]
		if !hasReplicas {
			continue
		}
		if part == nil {
			return nil
		}

		addReservation(&sum.Disk, part.Disk)
		addReservation(&sum.Memory, part.Memory)
	}
	return &sum
}

func addReservation(sum *bus.AppReservation, part bus.AppReservation) {
	sum.Reserved += part.Reserved
	sum.Unreserved += part.Unreserved
	sum.Filling = sum.Filling || part.Filling
}
