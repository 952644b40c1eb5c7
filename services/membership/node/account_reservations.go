package node

import (
	"context"
	"encoding/json"

	"unibus.internal/bus"
)

// Only the configuration of a stream tells its max_bytes, and programs can make configurations so large that a response over NATS
// would cost this service its connection. So each node reads those of its own replicas over HTTP, and publishes only the sums.

// accountReservations has the sums of one node, for each account of which it has a replica. A nil value is unknown.
type accountReservations map[bus.AppAccount]*bus.AppReservations

// measureReservations adds up the local replicas of each account.
func (c *appCollector) measureReservations(ctx context.Context) accountReservations {
	if c.replicas == nil && !c.isCurrent {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	all := accountReservations{}
	for _, r := range c.replicas {
		if _, isMeasured := all[r.Account]; isMeasured {
			continue
		}
		all[r.Account] = nil
		if replicas, err := c.monitor.Streams(ctx, r.Account.NATSAccount()); err == nil {
			all[r.Account] = sumReplicas(replicas)
		}
	}
	return all
}

// sumReplicas adds up replicas in the format of JetStream's stream info. It returns nil if one is unreadable.
func sumReplicas(replicas []json.RawMessage) *bus.AppReservations {
	var sum bus.AppReservations
	for _, raw := range replicas {
		var r struct {
			Config struct {
				Storage   string `json:"storage"`
				Retention string `json:"retention"`
				Discard   string `json:"discard"`
				MaxBytes  int64  `json:"max_bytes"`
			} `json:"config"`
			State struct {
				Bytes int64 `json:"bytes"`
			} `json:"state"`
		}
		if json.Unmarshal(raw, &r) != nil {
			return nil
		}
		to := &sum.Disk
		if r.Config.Storage == "memory" {
			to = &sum.Memory
		}
		if r.Config.MaxBytes <= 0 {
			to.Unreserved += r.State.Bytes
			continue
		}
		to.Reserved += r.Config.MaxBytes
		isMeantToBeFull := r.Config.Retention == "limits" && r.Config.Discard == "old"
		if !isMeantToBeFull && r.State.Bytes > r.Config.MaxBytes/5*4 {
			to.Filling = true
		}
	}
	return &sum
}

// AppReservations returns the reservations of an account on all nodes, as of each node's latest stats. It returns nil while
// those of a node are unknown, as they are if it runs an earlier release.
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
