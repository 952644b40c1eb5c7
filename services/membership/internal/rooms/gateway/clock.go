package gateway

import (
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// This file keeps one fast clock from deleting the consumers of temporary members.

// errClockUnconfirmed fails a fence, which is then retried. Meanwhile, this node rejects the member's requests and stores no
// messages in the room, so the consumer that it has kept receives nothing new from it.
var errClockUnconfirmed = errors.New("a membership has expired by this node's clock, but no other node agrees about the time")

// withoutUnconfirmedExpiries keeps a node with a fast clock from deleting consumers too early. names lists all of
// the room's consumers. If some would be deleted only because a membership has expired according to state, another node
// must agree about the time. Otherwise those consumers are left out of the result, and isPostponed is true.
func (g *Gateway) withoutUnconfirmedExpiries(
	ctx context.Context, state access.State, room bus.RoomID, names []consumerName,
) (toFence []consumerName, isPostponed bool) {
	toFence = slices.DeleteFunc(slices.Clone(names), func(name consumerName) bool { return isDroppedByClock(state, room, name) })
	if len(toFence) == len(names) {
		return names, false // no deletion depends on the clock
	}
	// Those deletions may go ahead if another node agrees with our clock, and the clock hasn't been set back since
	// state was taken. It might have been fast then, and been corrected since.
	//
	// state.Now is deliberately expiryMargin ahead, so compare it with a fresh state that is too. Round(0) makes that a
	// comparison of wall clocks.
	if g.isClockConfirmed(ctx) && !g.stateAheadByExpiryMargin().Now.Before(state.Now.Round(0)) {
		return names, false
	}
	return toFence, true
}

// isDroppedByClock reports whether a consumer is due to be deleted only because a membership has expired by this node's
// clock. That is the case if it would be kept when expiries are ignored.
func isDroppedByClock(state access.State, room bus.RoomID, name consumerName) bool {
	if action, _ := decideConsumerFate(state, room, name); action != dropConsumer {
		return false
	}

	// Decide again at the zero time, when no membership has expired yet.
	state.Now = time.Time{}
	action, _ := decideConsumerFate(state, room, name)
	return action != dropConsumer
}

// isClockConfirmed reports whether another node's membership service or nats-server agrees with this node's clock. The
// server counts too, because an expiry would otherwise block its room for as long as the other membership services are
// down.
func (g *Gateway) isClockConfirmed(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, fenceStepTimeout)
	defer cancel()
	return g.cfg.IsClockConfirmed() || sys.PeerConfirmsTime(ctx, g.cfg.View.Config().Conn, g.cfg.Node, g.cfg.Now, stream.ClockTolerance)
}
