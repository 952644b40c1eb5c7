package resync

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// This file handles the store that Refill replaces. It may hold the last good copy of a stream, so it stays on the node
// until the new store has been compared with the other nodes.

// spaceForCopy returns the free space that a node needs for a second store. The margin is for the messages that arrive
// meanwhile, because nats-server turns JetStream off when a write fails.
func spaceForCopy(store remote.Disk) int64 { return store.UsedBytes + store.UsedBytes/10 }

func hasRoomForCopy(store remote.Disk) bool { return store.FreeBytes >= spaceForCopy(store) }

// checkRoomForCopy returns an error if the node can't keep its store during a refill, unless mayDiscard is set.
func checkRoomForCopy(node string, store remote.Disk, mayDiscard bool) error {
	if hasRoomForCopy(store) || mayDiscard {
		return nil
	}
	return bus.E(bus.Conflict, "cannot refill node %s, because it has %s free, and needs %s to keep its store until the new one has been compared",
		node, wording.FormatSize(store.FreeBytes), wording.FormatSize(spaceForCopy(store))).
		WithHint("enlarge its disk, or repair one replica at a time with --stream. To delete the store before it is copied again, " +
			"take a backup and add --discard-old-store")
}

// describeOldStore says what a refill does with the node's current store, and with those of earlier refills.
func (r *nodeRepair) describeOldStore(usage remote.StoreUsage) string {
	text := fmt.Sprintf("the old store stays in %s until the new one has been compared", r.host.OldStoresDir())
	if !hasRoomForCopy(usage.Disk) {
		text = fmt.Sprintf("WARNING: node %s has no room for two stores, so the old one is deleted before the new one is complete", r.host.Name)
	}
	if usage.HasOldStores {
		text += ". The store that an earlier refill has kept is deleted with it"
	}
	return text
}

// planDeleteOldStores returns the plan that finishes an interrupted refill, for a node whose replicas match the others.
// The plan is empty unless the node still has its old store.
func (r *nodeRepair) planDeleteOldStores(ctx context.Context) (operation.Plan, error) {
	usage, err := r.host.StoreUsage(ctx)
	if err != nil || !usage.HasOldStores {
		return operation.Plan{}, err
	}
	if err := r.WaitUntilHealthy(ctx, "" /* exceptNode */); err != nil {
		return operation.Plan{}, err
	}
	if err := r.verifySources(ctx, "" /* all streams */); err != nil {
		return operation.Plan{}, err
	}

	change := fmt.Sprintf("delete the store that an earlier refill of %s has kept in %s", r.host.Name, r.host.OldStoresDir())
	return operation.Plan{
		Question: change + "?",
		Changes:  []string{change},
		Act:      func(ctx context.Context, lock remote.Lock) error { return lock.On(r.host).DeleteOldStores(ctx) },
	}, nil
}
