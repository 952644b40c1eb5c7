package accounts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// This file has the changes of settings that can leave a replica short, and the absences during which they do.

// settingChange makes a stream keep messages that it would have dropped before.
type settingChange struct {
	name           string
	before, after  jetstream.StreamConfig
	filterBefore   string // of the consumer; "" if the change creates it
	createsStream  bool
	hasOlderTopics bool // the stream can hold other messages from before the change
}

var (
	interestOnly   = jetstream.StreamConfig{Retention: jetstream.InterestPolicy}
	settingChanges = []settingChange{
		{name: "COUNT", before: jetstream.StreamConfig{MaxMsgs: 2}, after: jetstream.StreamConfig{MaxMsgs: 1000}, filterBefore: "*"},
		{name: "SIZE", before: jetstream.StreamConfig{MaxBytes: 300}, after: jetstream.StreamConfig{MaxBytes: 1 << 20}, filterBefore: "*"},
		{
			name: "HISTORY", before: jetstream.StreamConfig{MaxMsgsPerSubject: 1}, after: jetstream.StreamConfig{MaxMsgsPerSubject: 1000},
			filterBefore: "*", hasOlderTopics: true,
		},
		{
			name: "QUEUE", before: jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy, MaxMsgs: 2},
			after: jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy}, filterBefore: "*",
		},
		{name: "FILTER", before: interestOnly, after: interestOnly, filterBefore: "old", hasOlderTopics: true},
		{name: "CONSUMER", before: interestOnly, after: interestOnly},
		{name: "STREAM", before: interestOnly, after: interestOnly, createsStream: true},
	}
)

// consumption is a stream with the consumer that must get its confirmed messages.
type consumption struct {
	js               jetstream.JetStream
	stream, consumer string

	mu             sync.Mutex
	confirmed, got map[uint64]bool
}

func newConsumption(js jetstream.JetStream, stream, consumer string) *consumption {
	return &consumption{js: js, stream: stream, consumer: consumer, confirmed: map[uint64]bool{}, got: map[uint64]bool{}}
}

func (c *consumption) confirm(seq uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.confirmed[seq] = true
}

func (c *consumption) missing() []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.confirmed)), func(seq uint64) bool { return c.got[seq] })
}

// take fetches and acknowledges at most count messages.
func (c *consumption) take(ctx context.Context, count int) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	consumer, err := c.js.Consumer(ctx, c.stream, c.consumer)
	if err != nil {
		return err
	}
	batch, err := consumer.Fetch(count, jetstream.FetchMaxWait(time.Second))
	if err != nil {
		return err
	}
	for m := range batch.Messages() {
		meta, _ := m.Metadata()
		c.mu.Lock()
		c.got[meta.Sequence.Stream] = true
		c.mu.Unlock()
		err = errors.Join(err, m.DoubleAck(ctx))
	}
	return errors.Join(err, batch.Error())
}

// drain takes messages until the consumer has none left, and returns the confirmed ones that it has not delivered.
func (c *consumption) drain(t *testing.T) []uint64 {
	t.Helper()
	eventually(t, "the messages of "+c.stream, func(ctx context.Context) error {
		if len(c.missing()) == 0 {
			return nil
		}
		err := c.take(ctx, len(c.missing()))
		consumer, infoErr := c.js.Consumer(ctx, c.stream, c.consumer)
		if err = errors.Join(err, infoErr); err != nil {
			return err
		}
		if info := consumer.CachedInfo(); info.NumPending > 0 || info.NumAckPending > 0 {
			return fmt.Errorf("some wait: %+v", info)
		}
		return nil
	})
	return c.missing()
}

// changedStream is a stream of an account that undergoes one settingChange.
type changedStream struct {
	*consumption
	settingChange
}

// prepareChanges creates the streams of a round: each change once, and some again.
func prepareChanges(t *testing.T, js jetstream.JetStream, random *rand.Rand, round, count int) (streams []changedStream) {
	t.Helper()
	for i := range count {
		change := settingChanges[i%len(settingChanges)]
		if i >= len(settingChanges) {
			change = settingChanges[random.IntN(len(settingChanges))]
		}
		s := changedStream{newConsumption(js, fmt.Sprint(change.name, round, "_", i), "c"), change}
		streams = append(streams, s)
		if s.createsStream {
			continue
		}
		s.configure(t, s.before, s.filterBefore)
		if s.hasOlderTopics && random.IntN(2) == 0 { // the loss then lies between other messages
			s.publish(t, "old", 1)
		}
	}
	random.Shuffle(len(streams), func(i, j int) { streams[i], streams[j] = streams[j], streams[i] })
	return streams
}

func (s changedStream) configure(t *testing.T, config jetstream.StreamConfig, filter string) {
	t.Helper()
	config.Name, config.Subjects, config.Replicas = s.stream, []string{s.stream + ".*"}, 3
	retryBriefly(t, "the settings of "+s.stream, func(ctx context.Context) error {
		_, err := s.js.CreateOrUpdateStream(ctx, config)
		if err == nil && filter != "" {
			_, err = s.js.CreateOrUpdateConsumer(ctx, s.stream, jetstream.ConsumerConfig{
				Durable: s.consumer, FilterSubject: s.stream + "." + filter, AckWait: 5 * time.Second,
			})
		}
		return err
	})
}

func (s changedStream) publish(t *testing.T, topic string, count int) {
	t.Helper()
	for n := range count {
		retryBriefly(t, "a message in "+s.stream, func(ctx context.Context) error {
			ack, err := s.js.Publish(ctx, s.stream+"."+topic, []byte("order"), jetstream.WithMsgID(fmt.Sprint(topic, n)))
			if err == nil {
				s.confirm(ack.Sequence)
			}
			return err
		})
	}
}

// changeAndPublish changes all streams, and then sends each of them messages that only its new settings keep.
func changeAndPublish(t *testing.T, streams []changedStream, messages int) {
	t.Helper()
	for _, s := range streams {
		s.configure(t, s.after, "*")
	}
	for _, s := range streams {
		s.publish(t, "new", messages)
	}
}

// retryBriefly is eventually for calls that a node may never answer.
func retryBriefly(t *testing.T, what string, call func(context.Context) error) {
	t.Helper()
	eventually(t, what, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		return call(ctx)
	})
}

// absence is a way in which a node is away.
type absence struct {
	name       string
	begin, end func(c *cluster.Cluster, node int)
}

var absences = []absence{
	{"paused", func(c *cluster.Cluster, i int) { c.Pause(i) }, func(c *cluster.Cluster, i int) { c.Resume(i) }},
	{"cut off", func(c *cluster.Cluster, i int) { c.Cut(i, cluster.CutBoth) }, func(c *cluster.Cluster, i int) { c.Heal(i, cluster.CutBoth) }},
	{"stopped", func(c *cluster.Cluster, i int) { c.Term(i) }, func(c *cluster.Cluster, i int) { c.StartNode(i) }},
	{"killed", func(c *cluster.Cluster, i int) { c.Kill(i) }, func(c *cluster.Cluster, i int) { c.StartNode(i) }},
}

// leadFrom makes a node the leader of a stream and of its consumer.
func leadFrom(t *testing.T, js jetstream.JetStream, stream, consumer, node string) {
	t.Helper()
	moveLeader(t, js, stream, node)
	moveConsumerLeader(t, js, stream, consumer, node)
}

func moveConsumerLeader(t *testing.T, js jetstream.JetStream, stream, consumer, node string) {
	t.Helper()
	retryBriefly(t, node+" to lead the consumer of "+stream, func(ctx context.Context) error {
		c, err := js.Consumer(ctx, stream, consumer)
		if err != nil || c.CachedInfo().Cluster.Leader == node {
			return err
		}
		request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, node)
		_, err = js.Conn().RequestWithContext(ctx, "$JS.API.CONSUMER.LEADER.STEPDOWN."+stream+"."+consumer, request)
		return errors.Join(err, fmt.Errorf("%s leads it", c.CachedInfo().Cluster.Leader))
	})
}
