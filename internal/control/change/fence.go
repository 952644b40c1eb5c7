package change

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/fence"
	"unibus.internal/internal/control/lease"
)

// fenceTimeout is how long a change waits for one gateway service to stop a room's deliveries to removed users.
const fenceTimeout = 2 * time.Second

// confirmFence makes sure that no consumer of a durable room still delivers to a user whom the change in res has
// removed. Stopping those deliveries is called fencing. It is the job of the gateways, the part of each membership
// service that relays users' JetStream calls.
//
// Normally each gateway fences the room before it acknowledges the change, and there is nothing to do here. But a
// gateway that missed the change could have started a new delivery after the others had fenced. By now the change is
// confirmed, so it can't do that again, and one more fence settles the matter.
//
// It returns nil on success, and otherwise the gateways that it asked in vain.
func (a *Attempt) confirmFence(ctx context.Context, res Result) []lease.Holder {
	state := a.State()
	if a.servers.leaseHolders == nil { // there is no way to list the gateways
		return nil
	}

	// res.Proven says how each service responded to the change.
	gateways := gatewaysToFenceAgain(res.Proven, a.servers.leaseHolders())
	if len(gateways) == 0 {
		return nil
	}

	// res.subject names the user and room that were changed. Fence that room, and the rooms whose memberships depend on
	// it. Users can have consumers only in durable, unencrypted rooms.
	for _, id := range append(state.DependentRooms(res.subject), res.subject.Room) {
		if room, _, _ := state.Room(id); room.Durable && !room.Encrypted {
			if unfenced := a.requestFence(ctx, gateways, id); len(unfenced) > 0 {
				return unfenced
			}
		}
	}
	return nil
}

// requestFence asks the gateways in turn to fence room, that is, to stop its deliveries to removed users. One success
// is enough, and the result is then nil. If all fail, it returns them all.
func (a *Attempt) requestFence(ctx context.Context, gateways []lease.Holder, room bus.RoomID) (unfenced []lease.Holder) {
	for _, gateway := range gateways {
		callCtx, cancel := context.WithTimeout(ctx, fenceTimeout)
		err := fence.Request(callCtx, a.conn, gateway.Node, room)
		cancel()
		if err == nil {
			return nil
		}
		a.log.Warn("a gateway has not fenced a room", "node", gateway.Node, "room", room, "err", err)
		unfenced = append(unfenced, gateway)
	}
	return unfenced
}

// gatewaysToFenceAgain returns the gateways (membership services) that can be asked to repeat a "fence", which stops a
// room's deliveries to a removed user. acks says how the services responded to the removal, and leaseHolders lists
// those that have a lease now.
//
// The result is empty if no repeat is needed. It is also empty if no gateway has a lease any more. That is safe,
// because a gateway that has lost its lease fences by itself before its node stores another message.
func gatewaysToFenceAgain(acks lease.Proven, leaseHolders []lease.Holder) (gateways []lease.Holder) {
	isGateway := func(h lease.Holder) bool { return h.Service == "membership" }

	// A gateway can have missed the fence in three ways: it let its lease run out (Expired), it gave up its lease
	// (Released), or it answered that it couldn't enforce the removal (Failed). If none did, there is nothing to
	// repeat.
	didNotAck := slices.Concat(acks.Expired, acks.Released)
	if !slices.ContainsFunc(didNotAck, isGateway) && !slices.ContainsFunc(acks.Failed, isGateway) {
		return nil
	}

	// List each gateway that still has its lease, once. Acked includes the Failed ones, which can try again. Boot
	// identifies one run of a service.
	for _, holder := range slices.Concat(acks.Acked, leaseHolders) {
		isSameBoot := func(other lease.Holder) bool { return other.Boot == holder.Boot }
		if isGateway(holder) && !slices.ContainsFunc(didNotAck, isSameBoot) && !slices.ContainsFunc(gateways, isSameBoot) {
			gateways = append(gateways, holder)
		}
	}
	return gateways
}
