package gateway

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/tick"
)

// This file fences one room, that is, stops its consumers from delivering to users who have lost access. Closing a
// user's connection is not enough, because the user can connect again, and the server would continue to deliver into
// their inbox.

const (
	// fenceStepTimeout limits each JetStream request made while stopping a room's deliveries to removed users. A
	// request sent during a leader election is never answered.
	fenceStepTimeout = 2 * time.Second
	// electionPollTimeout limits a request to a consumer that is electing a leader.
	electionPollTimeout = 250 * time.Millisecond
	pollInterval        = 10 * time.Millisecond
)

var (
	// errLeaderSilent means that the server that leads a consumer is still connected to the cluster but does not
	// respond. No change can be confirmed until it does. The attempt to stop deliveries therefore fails at once, and
	// the room can keep storing messages.
	errLeaderSilent      = errors.New("the leader of a consumer does not respond")
	errConsumerMayAppear = errors.New("a consumer whose creation got no response may still appear")
)

// fenceAction says whether a consumer must be kept, deleted or moved after access to its room has changed.
type fenceAction int

const (
	keepConsumer fenceAction = iota
	dropConsumer
	moveConsumer // to the key that has replaced its owner's
)

// decideConsumerFate decides whether an existing consumer must be kept, deleted, or moved to its owner's new key after a
// key rotation. For a move, successor is the consumer's new name. It is a pure function.
//
// A suspended or expired user keeps their consumers. Such a user has no connection in the NATS account that holds the
// rooms (BUS), so nothing reaches them, and they continue from their position when their access is restored.
func decideConsumerFate(state access.State, room bus.RoomID, name consumerName) (action fenceAction, successor consumerName) {
	record, _, known := state.Room(room)
	if name.isShared() {
		// A shared consumer belongs to the room. Keep it if the room's record is missing or unreadable, because the
		// record may be repaired, and until then nobody can pull.
		if name.owner != string(room) || (known && record.Status != bus.RoomActive) {
			return dropConsumer, successor
		}
		return keepConsumer, successor
	}

	// Any other consumer belongs to one user, whose key is part of its name.
	owner, err := bus.ParseUserKey(name.owner)
	if err != nil || record.Status != bus.RoomActive || record.Encrypted {
		return dropConsumer, successor
	}

	newest := state.NewestKey(owner)
	user, _, known := state.User(newest)
	switch {
	case !known || user.Status == bus.Revoked || roleIn(state, room, newest) == "":
		return dropConsumer, successor
	case newest != owner:
		return moveConsumer, consumerName{newest.NKey(), name.name}
	}
	return keepConsumer, successor
}

// roleIn returns a user's role in a room, or "".
func roleIn(state access.State, room bus.RoomID, user bus.UserKey) bus.RoomRole {
	if m, _, ok := state.Membership(room, user); ok && m.Status == bus.Present && m.Role.Rank() > 0 {
		return m.Role
	}
	return ""
}

// fenceRoom stops a room's consumers from delivering to users who have lost access (a "fence"). It deletes the
// consumers whose owner may no longer read the room. If cancelPulls is set, it also cancels all pulls that are waiting
// at shared consumers (which several users pull from), because the server cannot tell whose they are.
func (g *Gateway) fenceRoom(ctx context.Context, room bus.RoomID, cancelPulls bool) error {
	// Wait until every pull that was authorized earlier has been published.
	g.pullBarrier.Lock()
	g.pullBarrier.Unlock() //nolint:staticcheck // a barrier: every pull that was decided on an earlier state is written now

	// Collect the consumers, including new ones that the server may not list yet.
	unlisted, err := g.creations.await(ctx, room, g.cfg.Now())
	if err != nil {
		return err
	}
	names, err := withStepTimeout(ctx, func(ctx context.Context) ([]consumerName, error) { return g.consumerNames(ctx, room) })
	if err != nil && !isGone(err) {
		return fmt.Errorf("list the consumers: %w", err)
	}
	names = union(names, slices.Collect(maps.Keys(unlisted)))

	state, err := g.stateForFence(ctx, room, names)
	if err != nil {
		return err
	}

	// Postpone the consumers whose owner has expired only by this node's clock, until another node agrees about the
	// time.
	names, isPostponed := g.withoutUnconfirmedExpiries(ctx, state, room, names)

	var isLeaderSilent atomic.Bool
	err = forEach(len(names), func(i int) error {
		err := g.fenceConsumer(ctx, state, room, names[i], cancelPulls, unlisted[names[i]])
		if errors.Is(err, errLeaderSilent) { // the other consumers must still be fenced
			isLeaderSilent.Store(true)
			return nil
		}
		return err
	})

	// Report unfinished work as an error, so that the fence is retried.
	if err == nil && isPostponed {
		return errClockUnconfirmed
	}
	if err == nil && isLeaderSilent.Load() {
		return errLeaderSilent
	}
	return err
}

func withStepTimeout[T any](ctx context.Context, step func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, fenceStepTimeout)
	defer cancel()
	return step(ctx)
}

// stateForFence returns the access state from which to decide which of the named consumers to keep. If any would be
// deleted or moved, it first brings the View, this node's copy of the access records, up to date. The View may lag, and
// another node may have created the consumer for a new member.
func (g *Gateway) stateForFence(ctx context.Context, room bus.RoomID, names []consumerName) (access.State, error) {
	// This state is slightly in the future, so that deliveries stop before a membership expires.
	state := g.stateAheadByExpiryMargin()
	needsAction := func(name consumerName) bool {
		action, _ := decideConsumerFate(state, room, name)
		return action != keepConsumer
	}
	if !slices.ContainsFunc(names, needsAction) {
		return state, nil
	}

	return withStepTimeout(ctx, func(ctx context.Context) (access.State, error) {
		err := g.cfg.View.Barrier(ctx)
		return g.stateAheadByExpiryMargin(), err
	})
}

// fenceConsumer stops one consumer from delivering to users who have lost access. Depending on its owner's access in
// state, it deletes the consumer, moves it to the owner's new key, or checks its topic filters. A shared consumer is
// one that several users pull from. For such a consumer, it cancels the waiting pulls if cancelPulls is set. unlisted
// describes this node's unanswered requests to create the consumer, which may still take effect.
func (g *Gateway) fenceConsumer(
	ctx context.Context, state access.State, room bus.RoomID, name consumerName, cancelPulls bool, unlisted unlistedConsumer,
) error {
	switch action, successor := decideConsumerFate(state, room, name); {
	case action == dropConsumer:
		return g.dropConsumer(ctx, room, name, unlisted.mayAppear())
	case action == moveConsumer:
		// The old key cannot connect, so a failure here does not fail the fence. The next sweep tries again.
		if err := g.moveConsumer(ctx, room, name, successor); err != nil {
			g.cfg.Log.Warn("a consumer was not moved to its owner's new key", "room", room, "consumer", name, "err", err)
		}
	case cancelPulls && name.isShared():
		return g.cancelPulls(ctx, room, name)
	case !name.isShared():
		return g.fenceTopics(ctx, state, room, name, mayAppearWithForbiddenFilters(state, room, name, unlisted))
	}
	return nil
}

// dropConsumer deletes a consumer, and waits until its leader has stopped delivering. The response to the deletion does
// not prove that, because the gateways of all nodes send the deletion at the same time, and only one of them gets the
// leader's response.
//
// mayAppear is true if a request to create the consumer got no response, and can still take effect. If there is no such
// consumer to delete yet, the result is errConsumerMayAppear.
func (g *Gateway) dropConsumer(ctx context.Context, room bus.RoomID, name consumerName, mayAppear bool) error {
	// Once deleted, the consumer is gone from the server's list, although its leader may still be delivering. So put it
	// on our own list of unlisted consumers, which later checks also go through, for up to lingerTimeout. A consumer
	// that may appear is on that list already.
	if !mayAppear {
		g.creations.rememberUnlisted(room, name, g.cfg.Now(), unlistedConsumer{until: g.cfg.Now().Add(lingerTimeout)})
	}

	_, err := withStepTimeout(ctx, func(ctx context.Context) (any, error) {
		return nil, g.callConsumer(ctx, "DELETE", room, name, nil, nil)
	})
	switch {
	case err == nil:
		g.auditCleanup(actionDelete, room, name)
	case !isGone(err):
		return fmt.Errorf("delete %s: %w", name, err)
	case mayAppear:
		return errConsumerMayAppear
	}

	// Either we deleted it, or it was already gone.
	return g.awaitStopped(ctx, room, name)
}

// awaitStopped waits until a deleted consumer has no leader any more, and then stops tracking it. It returns an error
// if the leader is still running after fenceStepTimeout.
func (g *Gateway) awaitStopped(ctx context.Context, room bus.RoomID, name consumerName) error {
	for deadline := g.cfg.Now().Add(fenceStepTimeout); ; {
		hasLeader, err := g.probeLeader(ctx, room, name)
		switch {
		case err != nil:
			return err
		case !hasLeader:
			g.creations.forget(room, name)
			return nil
		case g.cfg.Now().After(deadline) || tick.Pause(ctx, pollInterval) != nil:
			return fmt.Errorf("%s was deleted, but its leader is still running", name)
		}
	}
}

// invalidPull is a pull request that every consumer rejects, because its heartbeat interval is longer than its expiry.
// It is used to probe a consumer's leader.
var invalidPull = pullRequest{Batch: 1, Expires: 1, Heartbeat: time.Hour}

// probeLeader reports whether a consumer has a leader, by sending it an invalid pull request. Only the leader responds,
// and only after handling all earlier pulls from this gateway. An ordinary API request would not do, because it could
// overtake those pulls.
func (g *Gateway) probeLeader(ctx context.Context, room bus.RoomID, name consumerName) (hasLeader bool, err error) {
	// The first probe is short, because a leader that stops or steps down drops its queued pulls without a response.
	for _, timeout := range []time.Duration{electionPollTimeout, fenceStepTimeout} {
		probeCtx, cancel := context.WithTimeout(ctx, timeout)
		_, err = g.request(probeCtx, pullPrefix+protocol.RoomStream(room)+"."+name.String(), invalidPull)
		cancel()
		switch {
		case errors.Is(err, nats.ErrNoResponders):
			return false, nil
		case !errors.Is(err, context.DeadlineExceeded):
			return err == nil, err
		}
	}
	return false, errLeaderSilent
}

// cancelPulls cancels the pull requests currently waiting at a shared consumer, by forcing a leader election. Waiting
// pulls exist only in the leader's memory. Workers are notified of the new leader and pull again.
func (g *Gateway) cancelPulls(ctx context.Context, room bus.RoomID, name consumerName) error {
	if hasLeader, err := g.probeLeader(ctx, room, name); !hasLeader {
		return err
	}

	// Ask the leader to step down until no pulls are waiting or a new leader has been elected, which shows as a new
	// term. A zero term means that there is no leader at the moment. Each round gets a longer timeout.
	var initialTerm leaderTerm
	deadline := g.cfg.Now().Add(2 * fenceStepTimeout)
	for timeout := electionPollTimeout; g.cfg.Now().Before(deadline); timeout += electionPollTimeout {
		stepCtx, cancel := context.WithTimeout(ctx, timeout)
		info, err := g.consumerInfo(stepCtx, room, name)
		arePullsGone := isGone(err)
		if err == nil && info.currentTerm() != (leaderTerm{}) {
			if initialTerm == (leaderTerm{}) {
				initialTerm = info.currentTerm()
			}
			arePullsGone = info.NumWaiting == 0 || info.currentTerm() != initialTerm
			if !arePullsGone {
				_ = g.callConsumer(stepCtx, "LEADER.STEPDOWN", room, name, nil, nil) // the next round shows the result
			}
		}
		cancel()

		if arePullsGone {
			return nil
		}
		if err := tick.Pause(ctx, 2*pollInterval); err != nil {
			return err
		}
	}
	return fmt.Errorf("%s has not elected a leader", name)
}

// moveConsumer transfers a consumer to its owner's new key after a key rotation. A durable consumer is recreated under
// the name successor and the old one is deleted; an ephemeral one is only deleted. All nodes may do this concurrently,
// because they create the same consumer.
func (g *Gateway) moveConsumer(ctx context.Context, room bus.RoomID, old, successor consumerName) error {
	info, err := g.consumerInfo(ctx, room, old)
	if isGone(err) {
		return nil
	}
	if err != nil {
		return err
	}

	if info.Config.Durable != "" {
		if err := g.createSuccessor(ctx, room, info, successor); err != nil {
			return err
		}
	}

	err = g.callConsumer(ctx, "DELETE", room, old, nil, nil)
	if err == nil && info.Config.Durable != "" {
		g.auditCleanup(actionMove, room, successor)
	}
	if isGone(err) {
		return nil
	}
	return err
}

// createSuccessor copies a durable consumer to a new name after its owner's key has been rotated, because consumer
// names include that key. info describes the old consumer, and the copy starts at the same position. It does nothing if
// the successor already exists, or if the owner may no longer read the consumer's topics.
func (g *Gateway) createSuccessor(ctx context.Context, room bus.RoomID, info *consumerInfo, successor consumerName) error {
	// Announce the creation before checking access. If the owner is removed meanwhile, the removal then finds the new
	// consumer and stops it. On return, finish records whether a request was sent, and its outcome.
	_, finish := g.creations.begin(room, successor)
	var sent sentCreation
	defer func() { finish(g.cfg.Now(), sent) }()

	// Check that the new key may have this consumer. The lease guarantees that our copy of the access records is
	// current. It must cover the whole check, so it is fetched before and validated after.
	leaseExpiry, _ := g.cfg.View.Lease()
	if action, _ := decideConsumerFate(g.stateAheadByExpiryMargin(), room, successor); action != keepConsumer || !g.cfg.View.IsLeaseValid(leaseExpiry) {
		return errNoLease // a general "cannot decide now; try again", also if access has just changed
	}
	if !mayKeepFilters(g.stateAheadByExpiryMargin(), room, successor, &info.Config) {
		return nil
	}

	request := createRequest{Stream: protocol.RoomStream(room), Config: info.configForSuccessor(successor), Action: "create"}
	err := g.callConsumer(ctx, "CREATE", room, successor, request, nil)
	sent = sentCreation{outcome: outcomeOf(err), config: &request.Config}
	if jsapi.HasErrCode(err, jsapi.CodeConsumerExists) {
		return nil
	}
	return err
}
