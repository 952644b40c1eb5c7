package gateway

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/services/membership/internal/rooms/queues"
)

// QueueChange is an admin's request to create a queue or to change its settings.
type QueueChange struct {
	Admin    bus.UserKey
	Room     bus.RoomID
	Name     string
	Settings bus.QueueSettings
	FromNow  bool // a new queue skips the stored jobs
	Guard    queues.Guard
}

// SetQueue creates or updates a queue for an admin, with the same consumer that an owner's request over NATS would
// create. The API authorizes and audits the change. unchanged reports that the queue already had these settings. The
// error is a *bus.Error.
func (g *Gateway) SetQueue(ctx context.Context, change QueueChange) (unchanged bool, err error) {
	switch room, _, _ := g.cfg.View.State().Room(change.Room); {
	case room.Encrypted, room.Retention.State:
		return false, bus.E(bus.Conflict, "room %s cannot have queues, because it is encrypted or a state room", change.Room).
			WithHint("unibusctl room create NAME --jobs")
	case g.conn() == nil:
		return false, notConnectedError()
	}

	unchanged, err = g.configureQueue(ctx, change)
	if _, isBusError := errors.AsType[*bus.Error](err); err == nil || isBusError {
		return unchanged, err
	}

	// Convert a JetStream API error.
	switch apiErr := toAPIError(err); {
	case apiErr.ErrCode == jsapi.CodeMaxConsumers:
		return false, bus.E(bus.Forbidden, "%s", apiErr.Description)
	case apiErr.Code == http.StatusBadRequest:
		return false, bus.E(bus.Invalid, "%s", apiErr.Description)
	default:
		return false, bus.E(bus.Unavailable, "queue %s of room %s: %s", change.Name, change.Room, apiErr.Description).WithHint("unibusctl cluster status")
	}
}

func notConnectedError() error {
	return bus.E(bus.Unavailable, "this node's JetStream gateway is not connected to "+
		"nats-server yet; try again").WithHint("unibusctl cluster status")
}

// configureQueue creates a queue or changes its settings, as an admin has requested. A queue is a JetStream consumer
// that a room's members share. unchanged reports that it already had these settings.
func (g *Gateway) configureQueue(ctx context.Context, change QueueChange) (unchanged bool, err error) {
	name := resolveConsumer("", change.Room, protocol.SharedConsumerPrefix+change.Name) // a shared consumer belongs to the room, so no user key is needed

	// Serialize the room's queue creations, so that parallel requests can't all pass the quota check.
	unlock, err := g.creations.lockOwner(ctx, change.Room, name.owner)
	if err != nil {
		return false, err
	}
	defer unlock()

	// Announce the creation, so that concurrent quota checks count it, and a user's removal finds the consumer before
	// the server lists it. sent stays zero ("not sent") if we return early, and is filled in after the request.
	otherCreations, finish := g.creations.begin(change.Room, name)
	var sent sentCreation
	defer func() { finish(g.cfg.Now(), sent) }()

	// Look up the queue. existing is nil if it is new and within the quota.
	existing, err := g.findOrAllowNewQueue(ctx, change, name, otherCreations)
	if err != nil {
		return false, err
	}

	// Turn the admin's settings into a consumer configuration, and validate it like one from any NATS client.
	config, err := checkConsumerConfig(change.requestedConfig(existing), change.Room, name)
	if err != nil {
		return false, err
	}

	// Always name the action. If the lookup missed a queue that was just created, "create" then fails instead of
	// overwriting its settings.
	action := "create"
	if existing != nil {
		action = "update"
		config = config.asUpdateOf(&existing.Config) // carries over the queue's start position and unibus's metadata
		if err := checkTopicChange(name, config, existing); err != nil {
			return false, err
		}
	}

	// Add unibus's own settings, such as the filter for retried jobs.
	if config, err = g.completeQueueConfig(ctx, change.Room, name, config, existing); err != nil {
		return false, err
	}

	// Check the admin's permission again just before the write.
	release, err := change.Guard()
	if err != nil {
		return false, err
	}
	defer release()

	info := new(consumerInfo)

	// The CREATE API handles updates too.
	err = g.callConsumer(ctx, "CREATE", change.Room, name, createRequest{Stream: protocol.RoomStream(change.Room), Config: config, Action: action}, info)
	sent = sentCreation{outcome: outcomeOf(err), config: &config}
	if jsapi.HasErrCode(err, jsapi.CodeConsumerExists) {
		return false, unavailable("it has just been created; try again")
	}
	return existing != nil && reflect.DeepEqual(existing.Config, info.Config), err
}

// findOrAllowNewQueue returns the existing queue with the given name. If there is none, it returns nil, with an error
// if a quota or the kind of room forbids a new one. inFlight lists the other consumers that this node is creating in the
// room. No rate limit applies.
func (g *Gateway) findOrAllowNewQueue(ctx context.Context, change QueueChange, name consumerName, inFlight []consumerName) (*consumerInfo, error) {
	names, err := g.consumerNames(ctx, change.Room)
	if err != nil {
		return nil, err
	}

	if slices.Contains(names, name) {
		return g.consumerInfo(ctx, change.Room, name)
	}

	room, _, _ := g.cfg.View.State().Room(change.Room)
	if err := checkNewQueue(room); err != nil {
		return nil, err
	}
	return nil, g.checkQuotas(ctx, change.Admin, change.Room, name, union(names, inFlight))
}

// requestedConfig returns the consumer configuration that a NATS client would send for this change. existing is nil for
// a new queue.
func (c QueueChange) requestedConfig(existing *consumerInfo) consumerConfig {
	config := consumerConfig{Durable: protocol.SharedConsumerPrefix + c.Name}
	if existing != nil {
		config = existing.forClient().Config
	} else if c.FromNow {
		config.DeliverPolicy = "new"
	}

	config.MaxDeliver = c.Settings.MaxDeliver
	config.AckWait = c.Settings.AckWait()
	config.MaxAckPending = c.Settings.MaxAckPending
	config.FilterSubject = ""
	config.FilterSubjects = nil
	for _, topic := range c.Settings.Topics {
		config.FilterSubjects = append(config.FilterSubjects, queues.TopicFilter(c.Room, topic))
	}
	return config
}
