package queues

import (
	"context"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file lists and deletes queues for admins. The gateway creates and changes them.

// TopicFilter returns the filter subject that selects a topic of a room, from any sender.
func TopicFilter(room bus.RoomID, topic string) string {
	return strings.TrimSuffix(bus.StoreSubscribe(room), ">") + "*." + topic
}

func countUnfinished(info *jetstream.ConsumerInfo) uint64 {
	return info.NumPending + uint64(info.NumAckPending)
}

func describeSettings(id queueID, info *jetstream.ConsumerInfo) bus.ConfiguredQueue {
	c := info.Config
	q := bus.ConfiguredQueue{Name: id.name, Unfinished: countUnfinished(info), QueueSettings: bus.QueueSettings{
		Topics: []string{}, MaxDeliver: c.MaxDeliver, AckWaitMillis: c.AckWait.Milliseconds(), MaxAckPending: c.MaxAckPending,
	}}
	q.Deliveries = info.Delivered.Consumer
	q.Custom = len(c.BackOff) > 0 || c.HeadersOnly || c.AckWait%time.Millisecond != 0
	for _, filter := range (Filters{Subjects: filtersOf(c)}).WithoutRetries(id.room, id.name).Subjects {
		topic, isTopic := strings.CutPrefix(filter, TopicFilter(id.room, ""))
		q.Topics = append(q.Topics, topic)
		q.Custom = q.Custom || !isTopic
	}
	q.Custom = q.Custom || q.Validate(q.Name) != nil
	return q
}

// Settings returns the queues of a room, sorted by name.
func (s *Service) Settings(ctx context.Context, room bus.RoomID) ([]bus.ConfiguredQueue, error) {
	all := []bus.ConfiguredQueue{}
	if s.cfg.View.Level() < stream.Level8 {
		return all, nil
	}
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

// Delete deletes a queue. Without force it refuses a queue that has unfinished jobs. already reports that there was no such queue.
func (s *Service) Delete(ctx context.Context, room bus.RoomID, name string, force bool, guard Guard) (already bool, err error) {
	already = true
	_, err = withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (struct{}, error) {
		if unfinished := countUnfinished(info); unfinished > 0 && !force {
			return struct{}{}, bus.E(bus.Conflict, "queue %s of room %s has %d unfinished jobs", name, room, unfinished)
		}
		already = false
		return struct{}{}, guard.run(func() error {
			return api.call(ctx, "CONSUMER.DELETE."+id.stream()+"."+id.consumer(), nil, new(struct{}))
		})
	})
	if bus.CodeOf(err) == bus.NotFound {
		err = nil
	}
	return already, err
}
