package gateway

import (
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// This file keeps one fast clock from deleting the consumers of temporary members.

// errClockUnconfirmed fails a fence, which is then retried. Meanwhile, this node rejects the member's requests and stores no
// messages in the room, so the consumer that it has kept receives nothing new from it.
var errClockUnconfirmed = errors.New("a membership has expired by this node's clock, but no other node agrees about the time")

// withoutUnconfirmedExpiries protects consumers from a fast clock. It removes from names those that would be deleted
// only because a membership has expired by this node's clock, unless another node agrees about the time. isPostponed
// reports whether it removed any.
func (g *Gateway) withoutUnconfirmedExpiries(
	ctx context.Context, state access.State, room bus.RoomID, names []consumerName,
) (rest []consumerName, isPostponed bool) {
	rest = slices.DeleteFunc(slices.Clone(names), func(name consumerName) bool { return isDroppedByClock(state, room, name) })
	if len(rest) == len(names) {
		return names, false
	}
	// Delete them after all if another node agrees with this node's clock. That agreement is about the clock as it is
	// now, so it doesn't apply to state.Now if the clock has been set back since then. Round(0) makes the comparison
	// use the wall clock.
	if g.isClockConfirmed(ctx) && !g.stateAfterMargin().Now.Before(state.Now.Round(0)) {
		return names, false
	}
	return rest, true
}

// isDroppedByClock reports whether a consumer is due to be deleted only because a membership has expired by this node's
// clock. That is the case if it would be kept when expiries are ignored.
func isDroppedByClock(state access.State, room bus.RoomID, name consumerName) bool {
	if action, _ := chooseFenceAction(state, room, name); action != dropConsumer {
		return false
	}

	// Decide again at the zero time, when no membership has expired yet.
	state.Now = time.Time{}
	action, _ := chooseFenceAction(state, room, name)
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
