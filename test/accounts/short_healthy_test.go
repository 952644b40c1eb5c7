package accounts

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Busy streams and rooms remove messages in every way, beside a slow link. No replica is found short, and no node hands over or restarts.
func TestHealthyWorkloadsCauseNoRepair(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	testHealthyWorkloads(t, 3*time.Minute)
}

// The long form of TestHealthyWorkloadsCauseNoRepair.
func TestAnHourOfHealthyWorkloadsCausesNoRepair(t *testing.T) {
	tier.Long(t, tier.Rotation)
	t.Parallel()
	testHealthyWorkloads(t, time.Hour)
}

func testHealthyWorkloads(t *testing.T, length time.Duration) {
	s := startShortSite(t, cluster.Options{Networks: true})
	s.SetPathsFrom(3, cluster.Path{RoundTrip: 200 * time.Millisecond, BitsPerSecond: 20e6})
	ctx, stop := context.WithCancel(t.Context())
	w := &healthyWorkloads{shortSite: s, ctx: ctx, seed: tier.Seed(t)}
	defer w.running.Wait()
	defer stop()
	w.startStreams()
	w.startRooms()

	findAlarm := func() error {
		for _, words := range []string{"is short", "may lack messages", "steps down", "leaves service"} {
			if s.countLogLines(words) > 0 {
				return fmt.Errorf("a node has logged %q", words)
			}
		}
		return nil
	}
	comparisons := 0
	for end := time.Now().Add(length); time.Now().Before(end); comparisons++ {
		// The absence of a service changes no replica, and makes the nodes compare all of them closely.
		node := comparisons%3 + 1
		s.Pause(node, cluster.Membership)
		cluster.Wait(ctx, 4*time.Second)
		s.Resume(node, cluster.Membership)
		cluster.Hold(t, 30*time.Second, "no alarm", func() error { cluster.Wait(ctx, time.Second); return findAlarm() })
		if warnings, _ := s.warnings(); strings.Contains(fmt.Sprint(warnings), "its replica of") {
			t.Fatal(warnings)
		}
	}
	t.Logf("%d messages were confirmed, and the nodes have compared all replicas after %d absences", w.confirmed.Load(), comparisons)
	if w.confirmed.Load() < int64(length.Seconds()) {
		t.Error("the workloads have hardly run")
	}
}

type healthyWorkloads struct {
	shortSite
	ctx       context.Context
	seed      uint64
	running   sync.WaitGroup
	confirmed atomic.Int64
}

// repeat calls do again and again, after random pauses of this mean length. A call that fails is not repeated.
func (w *healthyWorkloads) repeat(pause time.Duration, do func(ctx context.Context, random *rand.Rand) error) {
	w.seed++
	random := rand.New(rand.NewPCG(w.seed, 0))
	w.running.Go(func() {
		for w.ctx.Err() == nil {
			ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
			_ = do(ctx, random)
			cancel()
			cluster.Wait(w.ctx, time.Duration(random.Int64N(int64(2*pause))))
		}
	})
}

func (w *healthyWorkloads) create(config jetstream.StreamConfig) (stream jetstream.Stream) {
	w.t.Helper()
	config.Replicas = 3
	if config.Mirror == nil && config.Sources == nil {
		config.Subjects = []string{config.Name + ".*"}
	}
	eventually(w.t, "stream "+config.Name, func(ctx context.Context) (err error) {
		stream, err = w.js.CreateStream(ctx, config)
		return err
	})
	return stream
}

func (w *healthyWorkloads) publish(stream string, options ...jetstream.PublishOpt) {
	w.repeat(100*time.Millisecond, func(ctx context.Context, random *rand.Rand) error {
		_, err := w.js.Publish(ctx, fmt.Sprint(stream, ".", random.IntN(20)), []byte("order"), options...)
		if err == nil {
			w.confirmed.Add(1)
		}
		return err
	})
}

// work takes batches from a new consumer, and leaves every tenth message to be delivered again.
func (w *healthyWorkloads) work(stream jetstream.Stream, name string, pause time.Duration) {
	w.t.Helper()
	var consumer jetstream.Consumer
	eventually(w.t, "consumer "+name, func(ctx context.Context) (err error) {
		consumer, err = stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: name, AckWait: 8 * time.Second})
		return err
	})
	w.repeat(pause, func(_ context.Context, random *rand.Rand) error {
		batch, err := consumer.FetchNoWait(200)
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			if random.IntN(10) > 0 {
				err = errors.Join(err, m.Ack())
			}
		}
		return err
	})
}

func (w *healthyWorkloads) startStreams() {
	rolling := w.create(jetstream.StreamConfig{Name: "ROLLING", MaxMsgs: 300})
	w.create(jetstream.StreamConfig{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ROLLING"}, MaxMsgs: 100})
	w.create(jetstream.StreamConfig{Name: "AGING", MaxAge: 10 * time.Second})
	w.create(jetstream.StreamConfig{Name: "SOURCED", Sources: []*jetstream.StreamSource{{Name: "ROLLING"}, {Name: "AGING"}}, MaxAge: 40 * time.Second})
	w.create(jetstream.StreamConfig{Name: "TTL", AllowMsgTTL: true})
	w.create(jetstream.StreamConfig{
		Name: "MARKERS", AllowMsgTTL: true, MaxMsgsPerSubject: 1, AllowRollup: true, MaxAge: 3 * time.Second, SubjectDeleteMarkerTTL: 2 * time.Second,
	})
	w.create(jetstream.StreamConfig{Name: "BUCKET", MaxMsgsPerSubject: 2, Storage: jetstream.MemoryStorage})
	purged := w.create(jetstream.StreamConfig{Name: "PURGED"})
	w.work(w.create(jetstream.StreamConfig{Name: "QUEUE", Retention: jetstream.WorkQueuePolicy}), "workers", time.Second)
	events := w.create(jetstream.StreamConfig{Name: "EVENTS", Retention: jetstream.InterestPolicy})
	w.work(events, "fast", 200*time.Millisecond)
	w.work(events, "slow", 5*time.Second)
	w.passGate() // every node has the consumers before the first message

	for _, name := range []string{"ROLLING", "AGING", "MARKERS", "BUCKET", "PURGED", "QUEUE", "EVENTS"} {
		w.publish(name)
	}
	w.publish("TTL", jetstream.WithMsgTTL(2*time.Second))
	w.publish("TTL", jetstream.WithMsgTTL(25*time.Second))
	w.repeat(4*time.Second, func(ctx context.Context, random *rand.Rand) error {
		options := [][]jetstream.StreamPurgeOpt{nil, {jetstream.WithPurgeKeep(10)}, {jetstream.WithPurgeSubject("PURGED.3")}}
		return purged.Purge(ctx, options[random.IntN(len(options))]...)
	})
	w.repeat(3*time.Second, func(ctx context.Context, _ *rand.Rand) error {
		_, err := rolling.CreateConsumer(ctx, jetstream.ConsumerConfig{InactiveThreshold: 5 * time.Second})
		return err
	})
}

func (w *healthyWorkloads) startRooms() {
	rooms := map[bus.RoomID]string{"rolling": "--durable --max-messages 50", "aging": "--durable --max-age 2m", "state": "--state"}
	for id, flags := range rooms {
		mustRun(w.t, w.World, strings.Fields("room create "+string(id)+" --max-bytes 8MiB "+flags)...)
	}
	nc, err := w.Dial(1, append(w.Admin.Options(w.CA()), reconnectingOptions()...)...)
	noError(w.t, err)
	for id := range rooms {
		w.repeat(300*time.Millisecond, func(_ context.Context, random *rand.Rand) error {
			recorded, err := team.PublishDurable(nc, id, w.Admin, fmt.Sprint("t", random.IntN(5)), "", "order", nil)
			if recorded.Seq > 0 {
				w.confirmed.Add(1)
			}
			return err
		})
	}
}
