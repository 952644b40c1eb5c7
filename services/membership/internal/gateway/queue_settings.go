package gateway

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/jsapi"
	"unibus.internal/services/membership/internal/queues"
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

// SetQueue makes the same consumer as an owner's request over NATS would. The API authorizes and audits the change. already
// reports that the queue had these settings. The error is a *bus.Error.
func (g *Gateway) SetQueue(ctx context.Context, c QueueChange) (already bool, err error) {
	switch room, _, _ := g.cfg.View.State().Room(c.Room); {
	case room.Encrypted, room.Retention.State:
		return false, bus.E(bus.Conflict, "room %s cannot have queues, because it is encrypted or a state room", c.Room)
	case g.cfg.View.Level() < stream.Level8:
		return false, bus.E(bus.Conflict, "queues need a cluster of level 8 (the storage format version); finish the "+
			"upgrade with `unibusctl cluster rollout finish`").WithHint("unibusctl cluster rollout finish")
	case g.conn() == nil:
		return false, bus.E(bus.Unavailable, "this node's JetStream gateway is not connected to "+
			"nats-server yet; try again").WithHint("unibusctl cluster status")
	}
	already, err = g.configureQueue(ctx, c)
	if _, isOurs := errors.AsType[*bus.Error](err); err == nil || isOurs {
		return already, err
	}
	switch refusal := toAPIError(err); {
	case refusal.ErrCode == jsapi.CodeMaxConsumers:
		return false, bus.E(bus.Forbidden, "%s", refusal.Description)
	case refusal.Code == http.StatusBadRequest:
		return false, bus.E(bus.Invalid, "%s", refusal.Description)
	default:
		return false, bus.E(bus.Unavailable, "queue %s of room %s: %s", c.Name, c.Room, refusal.Description).WithHint("unibusctl cluster status")
	}
}

func (g *Gateway) configureQueue(ctx context.Context, c QueueChange) (already bool, err error) {
	name := resolveConsumer("", c.Room, bus.SharedConsumerPrefix+c.Name)
	unlock, err := g.creations.lockOwner(ctx, c.Room, name.owner)
	if err != nil {
		return false, err
	}
	defer unlock()
	others, finish := g.creations.begin(c.Room, name)
	var sent sentCreation
	defer func() { finish(g.cfg.Now(), sent) }()

	existing, err := g.findOrAdmitQueue(ctx, c, name, others)
	if err != nil {
		return false, err
	}
	config, err := checkConsumerConfig(c.requestedConfig(existing), c.Room, name)
	if err != nil {
		return false, err
	}
	action := "create" // not update: the server may have missed the queue briefly, and an update would lose what a NATS client has set
	if existing != nil {
		action = "update"
		config = config.asUpdateOf(&existing.Config)
	}
	if config, err = g.completeQueueConfig(ctx, c.Room, name, config, existing); err != nil {
		return false, err
	}
	release, err := c.Guard()
	if err != nil {
		return false, err
	}
	defer release()
	info := new(consumerInfo)
	err = g.callConsumer(ctx, "CREATE", c.Room, name, createRequest{Stream: bus.RoomStream(c.Room), Config: config, Action: action}, info)
	sent = sentCreation{outcome: outcomeOf(err), config: &config}
	if jsapi.HasErrCode(err, jsapi.CodeConsumerExists) {
		return false, unavailable("it has just been created; try again")
	}
	return existing != nil && reflect.DeepEqual(existing.Config, info.Config), err
}

// findOrAdmitQueue is findOrAllowNew without the rate limits of members.
func (g *Gateway) findOrAdmitQueue(ctx context.Context, c QueueChange, name consumerName, inFlight []consumerName) (*consumerInfo, error) {
	names, err := g.consumerNames(ctx, c.Room)
	if err != nil {
		return nil, err
	}
	if slices.Contains(names, name) {
		return g.consumerInfo(ctx, c.Room, name)
	}
	return nil, g.checkQuotas(ctx, c.Admin, c.Room, name, union(names, inFlight))
}

// requestedConfig returns what a client would send for this change. existing is nil for a new queue.
func (c QueueChange) requestedConfig(existing *consumerInfo) consumerConfig {
	config := consumerConfig{Durable: bus.SharedConsumerPrefix + c.Name}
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
