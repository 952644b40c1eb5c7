package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"reflect"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// createConsumer creates or updates a consumer.
func (g *Gateway) createConsumer(ctx context.Context, user bus.UserKey, c *apiCall) (*consumerInfo, error) {
	info, err := g.attemptCreation(ctx, user, c)
	// Another node may have created the same queue at the same moment, and have given it another start.
	hasOwnStart := isSharedName(c.consumer) && c.create.Config.DeliverPolicy == "new"
	isConflict := jsapi.HasErrCode(err, jsapi.CodeConsumerExists) || jsapi.HasErrCode(err, jsapi.CodeConsumerCreate)
	if hasOwnStart && isConflict {
		return g.attemptCreation(ctx, user, c)
	}
	return info, err
}

func (g *Gateway) attemptCreation(ctx context.Context, user bus.UserKey, c *apiCall) (*consumerInfo, error) {
	name := resolveConsumer(user.NKey(), c.room, cmp.Or(c.consumer, rand.Text()[:12]))
	config, err := checkConsumerConfig(c.create.Config, c.room, name)
	if err != nil {
		return nil, err
	}
	if room, _, _ := g.cfg.View.State().Room(c.room); name.isShared() && room.Retention.State {
		return nil, badRequest("a state room cannot have shared consumers, because a new message could replace one that is still being processed")
	}
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	unlock, err := g.creations.lockOwner(ctx, c.room, name.owner)
	if err != nil {
		return nil, err
	}
	defer unlock()

	// From here on a fence waits for this creation, and so finds the consumer. One that has begun earlier is for a
	// change that the decision below sees.
	others, finish := g.creations.begin(c.room, name)
	var sent sentCreation
	defer func() { finish(g.cfg.Now(), sent) }()
	defer g.cfg.View.Hold(user)()
	if err := g.checkCall(user, c); err != nil {
		return nil, err
	}
	existing, err := g.findOrAdmit(ctx, user, c, name, others)
	if err != nil {
		return nil, err
	}
	if existing != nil {
		config = config.asUpdateOf(&existing.Config)
	}
	if name.isShared() {
		if config, err = g.completeQueueConfig(ctx, c.room, name, config, existing); err != nil {
			return nil, err
		}
	}
	if config.Durable != "" && !g.limits.changes.hasToken(user, g.cfg.Now()) {
		return nil, errRateLimit
	}
	info := new(consumerInfo)
	request := createRequest{Stream: bus.RoomStream(c.room), Config: config, Action: c.create.Action}
	err = g.callConsumer(ctx, "CREATE", c.room, name, request, info)
	sent = sentCreation{outcome: outcomeOf(err), config: &config}
	if err != nil {
		return nil, err
	}
	switch {
	case config.Durable == "":
	case existing == nil:
		g.auditChange(user, actionCreate, c.room, name)
	case !reflect.DeepEqual(existing.Config, info.Config): // most programs repeat their configuration at each start
		g.auditChange(user, actionUpdate, c.room, name)
	}
	return info.forClient(), nil
}

// findOrAdmit returns the existing consumer with the given name. If there is none, it checks that a new one may be
// created: it returns nil, nil if so, and an error if a quota or rate limit forbids it. inFlight lists the other
// consumers that this node is creating in the room.
func (g *Gateway) findOrAdmit(
	ctx context.Context, user bus.UserKey, c *apiCall, name consumerName, inFlight []consumerName,
) (*consumerInfo, error) {
	names, err := g.consumerNames(ctx, c.room)
	if err != nil {
		return nil, err
	}
	exists := slices.Contains(names, name)
	for _, old := range names { // the move after a key rotation may not be finished, and the position would be lost
		if action, heir := judgeConsumer(g.stateAfterMargin(), c.room, old); action == moveConsumer && heir == name {
			if err := g.moveConsumer(ctx, c.room, old, heir); err != nil {
				return nil, err
			}
			exists = true
		}
	}
	if exists {
		if info, err := g.consumerInfo(ctx, c.room, name); !isGone(err) {
			return info, err
		}
	}
	if !g.limits.creations.allow(user, g.cfg.Now()) {
		return nil, errRateLimit
	}
	return nil, g.checkQuotas(ctx, user, c.room, name, union(names, inFlight))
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

func (g *Gateway) deleteConsumer(ctx context.Context, user bus.UserKey, c *apiCall) (any, error) {
	name := resolveConsumer(user.NKey(), c.room, c.consumer)
	info, infoErr := g.consumerInfo(ctx, c.room, name)
	if isGone(infoErr) {
		return nil, infoErr
	}
	defer g.cfg.View.Hold(user)() // a former owner must not delete a queue
	if err := g.checkCall(user, c); err != nil {
		return nil, err
	}
	if err := g.callConsumer(ctx, "DELETE", c.room, name, nil, nil); err != nil {
		return nil, err
	}
	if infoErr != nil || info.Config.Durable != "" {
		g.auditChange(user, actionDelete, c.room, name)
	}
	return map[string]any{"type": responseType("consumer_delete"), "success": true}, nil
}
