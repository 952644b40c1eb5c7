package change

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/fence"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// fenceTimeout is how long a change waits for one gateway service to stop a room's deliveries to removed users.
const fenceTimeout = 2 * time.Second

// confirmFence makes sure that no consumer of a durable room still delivers to a user whom the change in res removed.
// Stopping those deliveries is called fencing, and is done by the gateway in each membership service. confirmFence
// returns the gateways that could not confirm it.
//
// Normally each gateway fences the room before it acknowledges the change. A gateway that failed to do so may have
// forwarded a pull or created a consumer after the others fenced. It has stopped doing that by now, so fencing once
// more is enough.
func (a *Attempt) confirmFence(ctx context.Context, res Result) []lease.Holder {
	state := a.State()
	if state.Level < stream.Level8 || a.servers.leaseHolders == nil { // no gateways yet, or no way to list them
		return nil
	}

	gateways := gatewaysToRequest(res.Proven, a.servers.leaseHolders())
	if len(gateways) == 0 {
		return nil
	}

	// Fence the changed room, and the rooms whose memberships depend on it.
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

// gatewaysToRequest returns the gateways (membership services) to ask to fence a room again, that is, to stop its
// deliveries to removed users. acks says how the services responded to the removal, and leaseHolders lists those that
// have a lease now.
//
// It returns none if every gateway fenced the room at the time. It also returns none if all have lost their lease,
// because each then fences before its node stores another message.
func gatewaysToRequest(acks lease.Proven, leaseHolders []lease.Holder) (gateways []lease.Holder) {
	isGateway := func(h lease.Holder) bool { return h.Service == "membership" }
	leaseLost := slices.Concat(acks.Expired, acks.Released)
	if !slices.ContainsFunc(leaseLost, isGateway) && !slices.ContainsFunc(acks.Failed, isGateway) { // every gateway has already fenced the room
		return nil
	}

	// List each running gateway once. Boot identifies one run of a service.
	for _, holder := range slices.Concat(acks.Acked, leaseHolders) {
		isSameBoot := func(other lease.Holder) bool { return other.Boot == holder.Boot }
		if isGateway(holder) && !slices.ContainsFunc(leaseLost, isSameBoot) && !slices.ContainsFunc(gateways, isSameBoot) {
			gateways = append(gateways, holder)
		}
	}
	return gateways
}
