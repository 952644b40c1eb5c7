package gateway

import (
	"context"
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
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

// HandleChange enforces a change that the View has applied, and calls done when it has finished. It stops deliveries to
// users who lost access to a room, and moves consumers after a key rotation. It does not block.
func (g *Gateway) HandleChange(change access.Change, done func(lease.EnforcementResult)) {
	state := g.cfg.View.State()
	before := g.fences.previousState
	g.fences.previousState = &state
	user, _, _ := state.User(change.User)
	isRepeat := g.fences.repeats.isRepeat(state, change) // the change rewrites a membership without altering it

	switch rooms := roomsToFence(before, state, change); {
	case len(rooms) > 0: // fence the rooms: stop their deliveries to users who lost access
		// The writer of the change waits for this node at most until the current lease expires. After that, the change
		// may count as confirmed, so from then on (blockAt) the room stores no messages until the fence is done.
		// Without a lease, that time has already come.
		deadline, held := g.cfg.View.Lease()
		if !held {
			deadline = state.Now
		}

		var results []<-chan error
		for _, room := range rooms {
			results = append(results, g.fences.add(room, fenceRequest{cancelPulls: !isRepeat, blockAt: deadline, isLate: !held}))
		}

		go func() {
			err := g.waitForFences(deadline, results...)
			g.metrics.fenceDuration.Observe(g.cfg.Now().Sub(state.Now).Seconds())
			done(lease.EnforcementResult{Unproven: err != nil})
		}()
		return
	case state.Level >= stream.Level8 && change.Room == "" && user.RotatedTo != nil: // a key rotation: a fence also moves consumers to the new key
		var results []<-chan error
		for _, m := range state.MembershipsOf(*user.RotatedTo) {
			if hasConsumers(state, m.Room) {
				results = append(results, g.fences.add(m.Room, fenceRequest{}))
			}
		}
		go func() {
			// A failure is harmless, because the old key cannot connect.
			_ = g.waitForFences(state.Now.Add(min(moveTimeout, g.cfg.View.Config().Lease/2)), results...)
			done(lease.EnforcementResult{})
		}()
		return
	}
	done(lease.EnforcementResult{})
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
	if state.Level < stream.Level8 { // consumers don't exist before storage format level 8
		return nil
	}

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

// needsFence reports whether change c may have taken away somebody's permission to receive deliveries in c.Room, so
// that the room's consumers must be checked (fenced). before is the state at the previous change, or nil if unknown.
func needsFence(before *access.State, state access.State, c access.Change) bool {
	if c.Room == "" {
		return false // the change is to a user, not a room; one who may not connect can't receive anything
	}
	if c.User == (bus.UserKey{}) { // a change to the room itself
		room, _, _ := state.Room(c.Room)
		return room.Status != bus.RoomActive
	}

	// The change is to a membership. A writer without topic limits may receive everything, and a revoked user can't
	// connect.
	role := roleIn(state, c.Room, c.User)
	membership, _, _ := state.Membership(c.Room, c.User)
	user, _, _ := state.User(c.User)
	hasFullAccess := role.MayPublish() && membership.Topics == nil
	if hasFullAccess || user.Status == bus.Revoked {
		return false
	}

	// Otherwise the user may have lost something if they were a member before, or their topic limits have changed.
	mayHaveBeenMember := before == nil || roleIn(*before, c.Room, c.User) != ""
	hasChangedTopics := role != "" && membership.Topics != nil && membership.TopicsChangedAt != nil
	if mayHaveBeenMember || hasChangedTopics {
		return true
	}

	// The user wasn't a member before. Fence anyway if the record is a removal, because writing a removal again is how
	// it is confirmed after a failure.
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

// fenceBeforeExpiries stops deliveries to users whose temporary membership is about to expire. For each affected room,
// it queues a check of the consumers (a "fence") expiryMargin before the expiry. It runs until ctx is canceled.
func (g *Gateway) fenceBeforeExpiries(ctx context.Context) {
	const interval = time.Second
	scheduled := map[access.ExpiredMembership]bool{}
	for {
		// Look ahead by expiryMargin plus two intervals, and start one timer for each membership that will have expired
		// by then. scheduled holds those that already have a timer.
		state := g.stateAfterMargin()
		state.Now = state.Now.Add(2 * interval)
		upcoming := map[access.ExpiredMembership]bool{}
		for _, expiry := range state.ExpiredMemberships() {
			upcoming[expiry] = true
			if scheduled[expiry] {
				continue
			}
			time.AfterFunc(expiry.At.Sub(g.cfg.Now())-expiryMargin+time.Millisecond, func() {
				// The membership may have been extended since the timer was started.
				if state := g.stateAfterMargin(); state.IsExpiryPending(expiry) {
					for _, room := range roomsToFence(nil, state, access.Change{Room: expiry.Room, User: expiry.User}) {
						g.fences.add(room, fenceRequest{cancelPulls: true, blockAt: expiry.At}) // if the fence isn't done by the expiry, the room stores no messages until it is
					}
				}
			})
		}
		scheduled = upcoming

		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(time.Now(), interval):
		}
	}
}

// sweepConsumers periodically goes through all rooms and cleans up consumers that no membership change has dealt with.
// It deletes those whose owner has lost access, and moves those whose owner has a new key. Only one node does the work.
// It runs until ctx is canceled.
func (g *Gateway) sweepConsumers(ctx context.Context) {
	for stream.Pause(ctx, bus.UntilNextTick(time.Now(), sweepInterval)) == nil {
		g.creations.prune(g.cfg.Now())

		account, err := g.serverAccount(ctx)
		if err != nil || account.Consumers == 0 || !g.isFirstGateway() {
			continue
		}

		// Queue a check (a "fence") of each room's consumers, and wait for it. Skip rooms whose messages are being
		// deleted, and encrypted rooms, which have no consumers. After too many failures, skip the rest.
		failures := 0
		for _, room := range g.cfg.View.State().DurableRooms() {
			if room.MustPurge() || room.Encrypted || failures == maxSweepFailures || ctx.Err() != nil {
				continue
			}
			if g.waitForFences(g.cfg.Now().Add(fenceStepTimeout), g.fences.add(room.ID, fenceRequest{})) != nil {
				failures++
			}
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
