package gateway

import (
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/tick"
)

// This file decides when to fence a room, that is, to stop its consumers from delivering to users who have lost access.

const (
	// moveTimeout is the longest that a user's key rotation waits for their consumers to be moved to the new key.
	moveTimeout = 2 * time.Second
	// fenceRequestTimeout limits how long the gateway waits for a room to be fenced (deliveries to removed users
	// stopped) when the process that made a change requests it.
	fenceRequestTimeout = 5 * time.Second
	// sweepInterval is how often one node looks for leftover consumers that no membership change has removed, such as
	// those of revoked users.
	sweepInterval = time.Minute
	// maxSweepFailures is the number of failed rooms after which a sweep for leftover consumers stops. The limit bounds
	// the load, because the cleanup of each failed room is retried until it succeeds.
	maxSweepFailures = 8
)

var errFenceTimeout = errors.New("the room is not fenced yet")

// HandleLease tells the gateway whether the View holds its lease, the permission to decide from its in-memory state. It
// must be called whenever the lease is gained or lost.
func (g *Gateway) HandleLease(held bool) {
	// Changes may be missed without a lease, so every room's consumers must be checked (fenced) again once it is back.
	// Then wake the loops that depend on the lease.
	if !held {
		g.fences.mu.Lock()
		g.fences.allRoomsQueued = false
		g.fences.mu.Unlock()
	}
	notify(g.fences.wake)
	notify(g.leaseCh)
}

// HandleChange enforces a change to users or rooms on the rooms' JetStream consumers. It does not block. It calls done
// exactly once, when the work is finished, which lets this node acknowledge the change.
//
// The work is to "fence" rooms: to go through a room's consumers, and stop those that could deliver to someone without
// access. There are three cases: somebody may have lost access, a user has a new key, or there is nothing to do.
func (g *Gateway) HandleChange(change access.Change, done func(lease.EnforcementResult)) {
	state := g.cfg.View.State()
	before := g.fences.previousState
	g.fences.previousState = &state
	user, _, _ := state.User(change.User)
	isRepeat := g.fences.repeats.isRepeat(state, change) // the change rewrites a membership without altering it

	switch rooms := roomsToFence(before, state, change); {
	case len(rooms) > 0: // somebody may have lost access to these rooms
		// The writer of the change waits for this node only until the node's lease expires. After that deadline, the
		// removal may be reported as confirmed. So if the fence isn't done by then, the room must stop storing
		// messages, which could otherwise reach the removed user. Without a lease, the deadline has already passed.
		deadline, hasLease := g.cfg.View.Lease()
		if !hasLease {
			deadline = state.Now
		}

		var results []<-chan error
		for _, room := range rooms {
			// The user may have pull requests waiting at shared consumers, so cancel those. A repeated change can skip
			// that, because the original did it.
			results = append(results, g.fences.add(room, fenceRequest{cancelPulls: !isRepeat, stopStoringAt: deadline, mayBeConfirmed: !hasLease}))
		}

		go func() {
			err := g.waitForFences(deadline, results...)
			g.metrics.fenceDuration.Observe(g.cfg.Now().Sub(state.Now).Seconds())
			done(lease.EnforcementResult{Unproven: err != nil})
		}()
		return
	// A user has a new key. Consumers are named after their owner's key, and a fence also moves them to the new name.
	case change.Room == "" && user.RotatedTo != nil:
		var results []<-chan error
		for _, m := range state.MembershipsOf(*user.RotatedTo) {
			if hasConsumers(state, m.Room) {
				results = append(results, g.fences.add(m.Room, fenceRequest{}))
			}
		}
		go func() {
			// Wait only briefly, and well within the lease period that the writer allows us. A failure is harmless,
			// because the old key cannot connect.
			_ = g.waitForFences(state.Now.Add(min(moveTimeout, g.cfg.View.Config().Lease/2)), results...)
			done(lease.EnforcementResult{})
		}()
		return
	}
	done(lease.EnforcementResult{}) // nothing to do
}

// hasConsumers reports whether a room may have user consumers: it is durable and not encrypted. A room whose record is
// missing is assumed to have them.
func hasConsumers(state access.State, id bus.RoomID) bool {
	room, _, known := state.Room(id)
	return !known || (room.Durable && !room.Encrypted)
}

// roomsToFence returns the rooms in which, after change c, a consumer may be delivering to a user who is no longer
// entitled to the messages. before is the state at the previous change, or nil. It is a pure function.
func roomsToFence(before *access.State, state access.State, c access.Change) []bus.RoomID {
	var rooms []bus.RoomID
	// Losing one room can cost a user others, which they were granted as a member of it. Include those dependent rooms,
	// unless the change is to the record of an active room itself: most such changes affect nobody's access, and the
	// search reads every member's records.
	if room, _, _ := state.Room(c.Room); c.User != (bus.UserKey{}) || room.Status != bus.RoomActive {
		rooms = state.DependentRooms(c)
	}
	if needsFence(before, state, c) {
		rooms = append(rooms, c.Room)
	}
	return slices.DeleteFunc(rooms, func(room bus.RoomID) bool { return !hasConsumers(state, room) })
}

// needsFence reports whether change c may have taken away somebody's permission to receive messages in c.Room. If so,
// the room must be "fenced": its consumers are checked, and stopped where necessary. state includes the change. before
// is the state at the previous change, or nil if unknown.
func needsFence(before *access.State, state access.State, c access.Change) bool {
	// A change to a user needs no fence. A user who is revoked or suspended loses the whole connection.
	if c.Room == "" {
		return false
	}

	// A change to the room itself matters if the room is no longer active.
	if c.User == (bus.UserKey{}) {
		room, _, _ := state.Room(c.Room)
		return room.Status != bus.RoomActive
	}

	// The change is to a membership. Nothing was lost if the user may now receive everything, as a writer without topic
	// limits. A revoked user can't connect at all.
	role := roleIn(state, c.Room, c.User)
	membership, _, _ := state.Membership(c.Room, c.User)
	user, _, _ := state.User(c.User)
	hasFullAccess := role.MayPublish() && membership.Topics == nil
	if hasFullAccess || user.Status == bus.Revoked {
		return false
	}

	// The user now has limited access or none. That may be a loss if they were a member before. TopicsChangedAt shows
	// the same from the record alone: an earlier membership had other topics.
	mayHaveBeenMember := before == nil || roleIn(*before, c.Room, c.User) != ""
	hasChangedTopics := role != "" && membership.Topics != nil && membership.TopicsChangedAt != nil
	if mayHaveBeenMember || hasChangedTopics {
		return true
	}

	// The user wasn't a member before either. But if confirming a removal fails, the writer stores the same removal
	// again, and expects a fence for it. A record without a role is a removal, unless it is an open or declined
	// invitation.
	return role == "" && membership.Status != bus.Invited && membership.Status != bus.Declined
}

// waitForFences waits for fences to finish, and returns the first error. A fence stops a room's deliveries to users who
// have lost access, and fenceQueue.add returns the channel with its result. It also returns an error if the deadline
// passes or the gateway stops first.
func (g *Gateway) waitForFences(deadline time.Time, results ...<-chan error) error {
	timeout := time.NewTimer(deadline.Sub(g.cfg.Now()))
	defer timeout.Stop()
	for _, result := range results {
		select {
		case err := <-result:
			if err != nil {
				return err
			}
		case <-timeout.C:
			return errFenceTimeout
		case <-g.stopped:
			return errors.New("the gateway is stopping")
		}
	}
	return nil
}

// handleFenceRequest handles another process's request (a fence.Request) that asks this node to stop a room's
// deliveries to users who have lost access. It returns when that is done. If room is empty, it only checks that the
// gateway is configured correctly.
func (g *Gateway) handleFenceRequest(ctx context.Context, room bus.RoomID) error {
	if room == "" {
		return g.checkSetup(ctx)
	}
	if _, err := bus.ParseRoomID(string(room)); err != nil {
		return err
	}
	// Bring the View up to date, so that it includes the requester's change.
	if _, err := withStepTimeout(ctx, func(ctx context.Context) (any, error) { return nil, g.cfg.View.Barrier(ctx) }); err != nil {
		return err
	}
	return g.waitForFences(g.cfg.Now().Add(fenceRequestTimeout), g.fences.add(room, fenceRequest{cancelPulls: true}))
}

// fenceBeforeExpiries makes sure that a temporary member receives nothing after their membership expires. An expiry
// writes no change to react to, so it acts ahead of time. expiryMargin (2 s) before each expiry, it queues a "fence" of
// the room, which stops the consumers of users without access. It runs until ctx is canceled.
func (g *Gateway) fenceBeforeExpiries(ctx context.Context) {
	const interval = time.Second
	scheduled := map[access.ExpiredMembership]bool{} // the memberships that already have a timer
	for {
		// Find the upcoming expiries by setting the clock of a copy of the state forward, and asking which memberships
		// have expired. stateAheadByExpiryMargin is already expiryMargin ahead. Add two intervals, so that each timer is
		// started before it is due.
		state := g.stateAheadByExpiryMargin()
		state.Now = state.Now.Add(2 * interval)
		upcoming := map[access.ExpiredMembership]bool{}
		for _, membership := range state.ExpiredMemberships() {
			upcoming[membership] = true
			if scheduled[membership] {
				continue
			}

			// Fire expiryMargin before the expiry. The extra millisecond makes sure that the membership then counts as
			// expired in stateAheadByExpiryMargin.
			time.AfterFunc(membership.At.Sub(g.cfg.Now())-expiryMargin+time.Millisecond, func() {
				// Check that it still expires, because it may have been extended since the timer was started.
				if state := g.stateAheadByExpiryMargin(); state.IsExpiryPending(membership) {
					for _, room := range roomsToFence(nil, state, access.Change{Room: membership.Room, User: membership.User}) {
						// Also cancel the pull requests that the user may have waiting. If the fence isn't done by the
						// expiry, the room stores no messages until it is.
						g.fences.add(room, fenceRequest{cancelPulls: true, stopStoringAt: membership.At})
					}
				}
			})
		}
		scheduled = upcoming

		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(time.Now(), interval):
		}
	}
}

// sweepConsumers periodically goes through all rooms and cleans up consumers that no membership change has dealt with.
// It deletes those whose owner has lost access, and moves those whose owner has a new key. Only one node does the work.
// It runs until ctx is canceled.
func (g *Gateway) sweepConsumers(ctx context.Context) {
	for tick.Pause(ctx, tick.UntilNextTick(time.Now(), sweepInterval)) == nil {
		g.creations.prune(g.cfg.Now())

		account, err := g.serverAccount(ctx)
		if err != nil || account.Consumers == 0 || !g.isFirstGateway() {
			continue
		}

		g.fenceAllRooms(ctx)
	}
}

// fenceAllRooms queues a check (a "fence") of each room's consumers, and waits for it. After too many failures, it skips
// the remaining rooms.
func (g *Gateway) fenceAllRooms(ctx context.Context) {
	failures := 0
	for _, room := range g.cfg.View.State().DurableRooms() {
		if failures == maxSweepFailures || ctx.Err() != nil {
			return
		}
		if room.MustPurge() || room.Encrypted {
			continue // its messages are being deleted, or it has no consumers
		}

		deadline := g.cfg.Now().Add(fenceStepTimeout)
		queued := g.fences.add(room.ID, fenceRequest{})
		if err := g.waitForFences(deadline, queued); err != nil {
			failures++
		}
	}
}

// isFirstGateway reports whether this node sorts first among the membership services that hold a lease. It is used to
// pick one node for cluster-wide work.
func (g *Gateway) isFirstGateway() bool {
	// Holders lists the running services sorted by instance name, so the first membership service in it decides.
	for _, h := range g.cfg.View.Holders() {
		if h.Service == "membership" {
			return h.Instance == g.cfg.View.Instance()
		}
	}
	return false
}
