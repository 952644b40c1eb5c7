package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"reflect"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
)

// createConsumer creates or updates a consumer for user, and returns its description for the client.
func (g *Gateway) createConsumer(ctx context.Context, user bus.UserKey, call *apiCall) (*consumerInfo, error) {
	info, err := g.attemptCreation(ctx, user, call)
	// For a shared consumer with the deliver policy "new", each node computes its own start sequence. If another node
	// created the consumer at the same moment, the two conflict, so try once more.
	hasComputedStart := isSharedName(call.consumer) && call.create.Config.DeliverPolicy == "new"
	isConflict := jsapi.HasErrCode(err, jsapi.CodeConsumerExists) || jsapi.HasErrCode(err, jsapi.CodeConsumerCreate)
	if hasComputedStart && isConflict {
		return g.attemptCreation(ctx, user, call)
	}
	return info, err
}

// attemptCreation validates and authorizes a request to create or update a consumer, and sends it to the server. It
// applies the quotas and rate limits, and audits changes to durable consumers.
func (g *Gateway) attemptCreation(ctx context.Context, user bus.UserKey, call *apiCall) (*consumerInfo, error) {
	name := resolveConsumer(user.NKey(), call.room, cmp.Or(call.consumer, rand.Text()[:12])) // an unnamed consumer gets a random name
	config, err := checkConsumerConfig(call.create.Config, call.room, name)
	if err != nil {
		return nil, err
	}

	// A state room keeps only the newest message per sender and topic.
	if room, _, _ := g.cfg.View.State().Room(call.room); name.isShared() && room.Retention.State {
		return nil, badRequest("a state room cannot have shared consumers, because a new message could replace one that is still being processed. " +
			"Create a job room with `unibusctl room create NAME --jobs`")
	}

	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	unlock, err := g.creations.lockOwner(ctx, call.room, name.owner)
	if err != nil {
		return nil, err
	}
	defer unlock()

	// When a user loses access, a cleanup called a fence deletes their consumers. Register the creation before
	// authorizing it, so that none escapes: a fence that starts later waits for this creation and finds the consumer,
	// and one that started earlier is for a change that checkCall sees.
	otherCreations, finish := g.creations.begin(call.room, name)
	var sent sentCreation // tells finish whether the consumer may now exist
	defer func() { finish(g.cfg.Now(), sent) }()
	defer g.cfg.View.Hold(user)() // keeps changes to the user's access from completing until this returns
	if err := g.checkCall(user, call); err != nil {
		return nil, err
	}

	existing, err := g.findOrAllowNew(ctx, user, call, name, otherCreations)
	if err != nil {
		return nil, err
	}
	if existing != nil {
		config = config.asUpdateOf(&existing.Config)
	}

	// For the action "create", the server itself rejects any difference from an existing consumer.
	if name.isShared() && existing != nil && call.create.Action != "create" {
		if err := checkTopicChange(name, config, existing); err != nil {
			return nil, err
		}
	}

	// A shared consumer is a job queue, which needs some settings of unibus's own.
	if name.isShared() {
		if config, err = g.completeQueueConfig(ctx, call.room, name, config, existing); err != nil {
			return nil, err
		}
	}
	if config.Durable != "" && !g.limits.changes.hasToken(user, g.cfg.Now()) { // only checks; auditChange takes the token if something changes
		return nil, errRateLimit
	}

	info := new(consumerInfo)
	request := createRequest{Stream: protocol.RoomStream(call.room), Config: config, Action: call.create.Action}
	err = g.callConsumer(ctx, "CREATE", call.room, name, request, info)
	sent = sentCreation{outcome: outcomeOf(err), config: &config}
	if err != nil {
		return nil, err
	}

	switch {
	case config.Durable == "": // ephemeral consumers aren't audited
	case existing == nil:
		g.auditChange(user, actionCreate, call.room, name)
	case !reflect.DeepEqual(existing.Config, info.Config): // most applications resend their configuration at each start
		g.auditChange(user, actionUpdate, call.room, name)
	}
	return info.forClient(), nil
}

// findOrAllowNew prepares a user's request to create a consumer. There are three outcomes:
//   - The consumer exists: it returns its info.
//   - It doesn't exist, and may be created: it returns nil, nil.
//   - A quota, a rate limit or the kind of room forbids a new one: it returns an error.
//
// inFlight lists the other consumers that this node is creating in the room, which count toward the quotas.
func (g *Gateway) findOrAllowNew(
	ctx context.Context, user bus.UserKey, call *apiCall, name consumerName, inFlight []consumerName,
) (*consumerInfo, error) {
	names, err := g.consumerNames(ctx, call.room)
	if err != nil {
		return nil, err
	}

	exists := slices.Contains(names, name)

	// The consumer may still exist under an old name. A name includes its owner's key, so after a key rotation the
	// consumer is moved to a new one. If that move is still due, do it now, because a new consumer would lose the
	// position. (The state's clock runs expiryMargin ahead, as it does for a fence.)
	for _, other := range names {
		action, successor := decideConsumerFate(g.stateAheadByExpiryMargin(), call.room, other)
		if action == moveConsumer && successor == name {
			if err := g.moveConsumer(ctx, call.room, other, successor); err != nil {
				return nil, err
			}
			exists = true
		}
	}

	if exists {
		// Return the info, or the error from fetching it. If the consumer turns out to have been deleted just now,
		// treat it as new.
		if info, err := g.consumerInfo(ctx, call.room, name); !isGone(err) {
			return info, err
		}
	}

	// Decide by the list of names, because a server that is starting reports a consumer as missing until it has loaded it.
	if room, _, _ := g.cfg.View.State().Room(call.room); name.isShared() && !exists {
		if err := checkNewQueue(room); err != nil {
			return nil, err
		}
	}

	// The consumer is new, so apply the limits.
	if !g.limits.creations.allow(user, g.cfg.Now()) {
		return nil, errRateLimit
	}
	return nil, g.checkQuotas(ctx, user, call.room, name, union(names, inFlight))
}

// union appends to a the names in b that a does not already contain, and returns the result.
func union(a, b []consumerName) []consumerName {
	for _, name := range b {
		if !slices.Contains(a, name) {
			a = append(a, name)
		}
	}
	return a
}

// deleteConsumer deletes the consumer that the call names, and returns the JetStream API response. It audits the
// deletion if the consumer was durable, or if its info couldn't be read.
func (g *Gateway) deleteConsumer(ctx context.Context, user bus.UserKey, call *apiCall) (any, error) {
	name := resolveConsumer(user.NKey(), call.room, call.consumer)
	info, infoErr := g.consumerInfo(ctx, call.room, name)
	if isGone(infoErr) {
		return nil, infoErr
	}

	// Authorize again under a hold, which keeps changes to the user's access from completing until this function
	// returns. That way a user who was just demoted can't delete a shared consumer.
	defer g.cfg.View.Hold(user)()
	if err := g.checkCall(user, call); err != nil {
		return nil, err
	}

	if err := g.callConsumer(ctx, "DELETE", call.room, name, nil, nil); err != nil {
		return nil, err
	}
	if infoErr != nil || info.Config.Durable != "" {
		g.auditChange(user, actionDelete, call.room, name)
	}
	return map[string]any{"type": responseType("consumer_delete"), "success": true}, nil
}
