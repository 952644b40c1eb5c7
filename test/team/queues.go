package team

import (
	"cmp"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
)

// AddUnprotectedQueue creates a queue in an ordinary durable room, as rc.8 and earlier could. Today's gateway would reject
// it, so it writes the same consumer directly. Room.CreateQueue with the same cfg then returns that queue.
func AddUnprotectedQueue(t testing.TB, c *cluster.Cluster, room bus.RoomID, cfg sdk.QueueConfig) {
	t.Helper()
	if len(cfg.Topics) == 0 {
		cfg.Topics = []string{cfg.Name, cfg.Name + ".>"}
	}
	consumer := jetstream.ConsumerConfig{
		Durable: string(room) + "~" + protocol.SharedConsumerPrefix + cfg.Name, AckPolicy: jetstream.AckExplicitPolicy,
		MaxDeliver: cmp.Or(cfg.MaxDeliver, 5), AckWait: cmp.Or(cfg.AckWait, 30*time.Second), MaxAckPending: cmp.Or(cfg.MaxAckPending, 1000),
	}
	for _, topic := range cfg.Topics {
		consumer.FilterSubjects = append(consumer.FilterSubjects, protocol.StoreTopic(room, topic))
	}
	retries := protocol.RetryTopics(cfg.Name)
	if !slices.ContainsFunc(cfg.Topics, func(topic string) bool { return sdk.TopicMatches(topic, retries) }) { // filters must not overlap
		consumer.FilterSubjects = append(consumer.FilterSubjects, protocol.StoreSubject(room, bus.SystemKey(), retries))
	}

	nc := ConnectRoomsAccount(t, c)
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitReady(t, time.Minute, "queue "+cfg.Name, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := js.CreateConsumer(ctx, protocol.RoomStream(room), consumer)
		return err
	})
}
