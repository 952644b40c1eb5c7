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

// confirmFence makes sure that no consumer of a durable room still delivers to a user whom the change in res removed. It
// returns the gateway services that could not confirm that.
//
// Normally each gateway fences the room, which stops those deliveries, before it acknowledges the change. A gateway that
// failed to do so may have forwarded a pull or created a consumer after the others fenced. It has stopped doing that by now,
// so fencing once more is enough.
func (a *Attempt) confirmFence(ctx context.Context, res Result) []lease.Holder {
	state := a.State()
	if state.Level < stream.Level8 || a.servers.leaseHolders == nil {
		return nil
	}
	gateways := gatewaysToRequest(res.Proven, a.servers.leaseHolders())
	if len(gateways) == 0 {
		return nil
	}
	for _, id := range append(state.DependentRooms(res.subject), res.subject.Room) {
		if room, _, _ := state.Room(id); room.Durable && !room.Encrypted {
			if unfenced := a.requestFence(ctx, gateways, id); len(unfenced) > 0 {
				return unfenced
			}
		}
	}
	return nil
}

// requestFence asks the gateways in turn to stop room's deliveries to removed users, until one succeeds. It returns nil on
// success, and otherwise all the gateways.
func (a *Attempt) requestFence(ctx context.Context, gateways []lease.Holder, room bus.RoomID) (unfenced []lease.Holder) {
	for _, h := range gateways {
		callCtx, cancel := context.WithTimeout(ctx, fenceTimeout)
		err := fence.Request(callCtx, a.conn, h.Node, room)
		cancel()
		if err == nil {
			return nil
		}
		a.log.Warn("a gateway has not fenced a room", "node", h.Node, "room", room, "err", err)
		unfenced = append(unfenced, h)
	}
	return unfenced
}

// gatewaysToRequest returns the gateway services that can be asked to fence a room again, that is, to stop its deliveries to
// removed users. It returns none if every gateway did so for the change that proven describes. It also returns none if all
// have lost their lease, because each then fences before its node stores another message.
func gatewaysToRequest(proven lease.Proven, current []lease.Holder) (gateways []lease.Holder) {
	isGateway := func(h lease.Holder) bool { return h.Service == "membership" }
	gone := slices.Concat(proven.Expired, proven.Released)
	if !slices.ContainsFunc(gone, isGateway) && !slices.ContainsFunc(proven.Failed, isGateway) {
		return nil
	}
	for _, h := range slices.Concat(proven.Acked, current) {
		isSameBoot := func(other lease.Holder) bool { return other.Boot == h.Boot }
		if isGateway(h) && !slices.ContainsFunc(gone, isSameBoot) && !slices.ContainsFunc(gateways, isSameBoot) {
			gateways = append(gateways, h)
		}
	}
	return gateways
}
