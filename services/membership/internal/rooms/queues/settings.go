package queues

import (
	"context"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file lists and deletes queues for admins. The gateway creates and changes them.

// TopicFilter returns the filter subject that selects a topic of a room, from any sender.
func TopicFilter(room bus.RoomID, topic string) string {
	return strings.TrimSuffix(protocol.StoreSubscribe(room), ">") + "*." + topic
}

func countUnfinished(info *jetstream.ConsumerInfo) uint64 {
	return info.NumPending + uint64(info.NumAckPending)
}

// describeSettings returns a queue's settings as the API shows them. Custom is set if the consumer uses options that
// bus.QueueSettings can't express.
func describeSettings(id queueID, info *jetstream.ConsumerInfo) bus.ConfiguredQueue {
	config := info.Config
	queue := bus.ConfiguredQueue{
		Name: id.name, Unfinished: countUnfinished(info),
		Topics: []string{}, MaxDeliver: config.MaxDeliver, AckWaitMillis: config.AckWait.Milliseconds(), MaxAckPending: config.MaxAckPending,
	}

	queue.Deliveries = info.Delivered.Consumer
	queue.Custom = len(config.BackOff) > 0 || config.HeadersOnly || config.AckWait%time.Millisecond != 0

	// Convert the filters back to topics, without the filter that unibus adds for retried jobs.
	for _, filter := range (Filters{Subjects: filtersOf(config)}).WithoutRetries(id.room, id.name).Subjects {
		topic, isTopic := strings.CutPrefix(filter, TopicFilter(id.room, ""))
		queue.Topics = append(queue.Topics, topic)
		queue.Custom = queue.Custom || !isTopic
	}
	queue.Custom = queue.Custom || queue.Validate(queue.Name) != nil
	return queue
}

// Settings returns the queues of a room, sorted by name.
func (s *Service) Settings(ctx context.Context, room bus.RoomID) ([]bus.ConfiguredQueue, error) {
	all := []bus.ConfiguredQueue{}
	ids, err := withRetries(ctx, s, room, func(api serverAPI) ([]queueID, error) { return api.queueIDs(ctx, room) })
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		q, err := withQueue(ctx, s, id, func(_ serverAPI, id queueID, info *jetstream.ConsumerInfo) (bus.ConfiguredQueue, error) {
			return describeSettings(id, info), nil
		})
		switch {
		case err == nil:
			all = append(all, q)
		case bus.CodeOf(err) != bus.NotFound: // otherwise it was deleted meanwhile
			return nil, err
		}
	}
	return all, nil
}

// Delete deletes a queue. Unless force is set, it returns a bus.Conflict error for a queue that has unfinished jobs.
// guard checks the caller's permission again just before the deletion.
//
// Deleting a queue that doesn't exist is no error, and returns alreadyGone. That result has no meaning if err is
// non-nil.
func (s *Service) Delete(ctx context.Context, room bus.RoomID, name string, force bool, guard Guard) (alreadyGone bool, err error) {
	// withQueue calls the function only if it finds the queue, and returns bus.NotFound otherwise. So assume that the
	// queue is gone until we get as far as deleting it.
	alreadyGone = true
	_, err = withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (struct{}, error) {
		if unfinished := countUnfinished(info); unfinished > 0 && !force {
			return struct{}{}, bus.E(bus.Conflict, "queue %s of room %s has %d unfinished jobs", name, room, unfinished)
		}
		alreadyGone = false
		return struct{}{}, guard.run(func() error {
			return api.call(ctx, "CONSUMER.DELETE."+id.stream()+"."+id.consumer(), nil, new(struct{}))
		})
	})
	if bus.CodeOf(err) == bus.NotFound {
		err = nil
	}
	return alreadyGone, err
}
