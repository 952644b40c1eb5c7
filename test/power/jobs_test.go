package power

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
)

// jobs publishes jobs for three consumers: a queue whose worker keeps up and terminates the bad jobs, a durable consumer of
// nats.go, and a queue that is worked off only by verify, so that every fault finds jobs that wait.
type jobs struct {
	*messages
	prompt, backlog *sdk.Queue

	worked, read, caughtUp deliveries
}

// deliveries records what a consumer has received.
type deliveries struct {
	mu       sync.Mutex
	received map[uint64]bool
	ackedAt  map[uint64]time.Time // when the servers have confirmed the acknowledgement
	repeated []uint64             // came again long after that
}

// maxTransit is how long a second delivery that began before an acknowledgement can be on its way.
const maxTransit = 10 * time.Second

// handle records a delivery, and finishes it with ack.
func (d *deliveries) handle(seq uint64, ack func() error) {
	d.mu.Lock()
	if d.received == nil {
		d.received = map[uint64]bool{}
		d.ackedAt = map[uint64]time.Time{}
	}
	d.received[seq] = true
	if at, ok := d.ackedAt[seq]; ok && time.Since(at) > maxTransit {
		d.repeated = append(d.repeated, seq)
	}
	d.mu.Unlock()
	if ack() == nil {
		d.mu.Lock()
		d.ackedAt[seq] = time.Now()
		d.mu.Unlock()
	}
}

func (d *deliveries) verify(who string, published map[uint64]message) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for seq := range published {
		if !d.received[seq] {
			return fmt.Errorf("%s has not received job %d", who, seq)
		}
	}
	if len(d.repeated) > 0 {
		return fmt.Errorf("%s has received %v again, whose acknowledgements were confirmed", who, d.repeated)
	}
	return nil
}

func (w *world) newJobs() *jobs {
	t := w.t
	t.Helper()
	j := &jobs{messages: w.newMessages("jobs", durable(bus.Retention{Jobs: true, MaxBytes: 128 << 20}))} // too large to remove finished jobs
	j.prompt, j.backlog = w.addQueue(j.room, "prompt"), w.addQueue(j.room, "backlog")
	var worker sync.WaitGroup
	t.Cleanup(worker.Wait)
	worker.Go(func() {
		err := j.prompt.Consume(t.Context(), sdk.ConsumeOptions{Concurrency: 2}, func(job *sdk.Job) {
			cluster.Wait(t.Context(), usualPause) // so that faults find jobs in progress
			if isBad(job.Data) {
				j.worked.handle(job.Seq, func() error { return job.Term(t.Context(), "bad") })
			} else {
				j.worked.handle(job.Seq, func() error { return job.Ack(t.Context()) })
			}
		})
		if err != nil {
			t.Errorf("the worker has ended: %v", err)
		}
	})
	w.consume(j.room.ID(), func(seq uint64, m jetstream.Msg) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		j.read.handle(seq, func() error { return m.DoubleAck(ctx) })
	})
	return j
}

// addQueue creates a queue for the topic job. It has no delivery limit, which outages would use up.
func (w *world) addQueue(room *sdk.Room, name string) (queue *sdk.Queue) {
	w.t.Helper()
	w.mustConfirm(func(ctx context.Context) (err error) {
		queue, err = room.CreateQueue(ctx, sdk.QueueConfig{Name: name, Topics: []string{"job"}, AckWait: 3 * time.Second, MaxDeliver: -1})
		return err
	})
	return queue
}

// consume reads the topic job of a room until the test ends, with a durable consumer of unmodified nats.go.
func (w *world) consume(room bus.RoomID, handle func(seq uint64, m jetstream.Msg)) {
	t := w.t
	t.Helper()
	reader := w.AddUser("reader") // the rights of the admin keep changing, which would end the connection
	w.Join(room, reader, bus.Reader)
	options := append(reader.Options(w.CA()), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.PingInterval(2*time.Second),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	nc := must(nats.Connect(w.URLs(w.NATSURL), options...))(t)
	t.Cleanup(nc.Close)
	js := must(jetstream.NewWithAPIPrefix(nc, protocol.JetStreamPrefix(reader.Key())))(t)
	var consumer jetstream.Consumer
	w.mustConfirm(func(ctx context.Context) (err error) {
		consumer, err = js.CreateOrUpdateConsumer(ctx, protocol.RoomStream(room), jetstream.ConsumerConfig{
			Durable: "reader", FilterSubject: fmt.Sprintf("store.%s.*.job", room), AckWait: 3 * time.Second,
		})
		return err
	})
	t.Cleanup(must(consumer.Consume(func(m jetstream.Msg) {
		if meta, err := m.Metadata(); err == nil {
			handle(meta.Sequence.Stream, m)
		}
	}, jetstream.PullMaxMessages(1), jetstream.PullExpiry(2*time.Second)))(t).Stop)
}

func isBad(job []byte) bool { return job[0]%8 == 0 }

func (j *jobs) step(ctx context.Context, random *rand.Rand) error {
	return j.publish(ctx, "job", randomBytes(random, 200))
}

func (j *jobs) verify(ctx context.Context) error {
	if err := j.workOffBacklog(ctx); err != nil {
		return err
	}
	return errors.Join(j.messages.verify(ctx), j.verifyDeadLetters(ctx), requireDrained(ctx, j.prompt),
		j.worked.verify("the worker", j.stored), j.read.verify("the durable consumer", j.stored), j.caughtUp.verify("the late worker", j.stored))
}

func (j *jobs) workOffBacklog(ctx context.Context) error {
	working, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan error)
	go func() {
		ended <- j.backlog.Consume(working, sdk.ConsumeOptions{Concurrency: 4}, func(job *sdk.Job) {
			j.caughtUp.handle(job.Seq, func() error { return job.Ack(ctx) })
		})
	}()
	err := cluster.Poll(ctx, func(ctx context.Context) error { return requireDrained(ctx, j.backlog) })
	stop()
	return errors.Join(err, <-ended)
}

func requireDrained(ctx context.Context, queue *sdk.Queue) error {
	info, err := queue.Info(ctx)
	if err == nil && (info.Waiting > 0 || info.InProgress > 0 || info.LostJobs > 0) {
		return fmt.Errorf("%s has %d waiting, %d active and %d lost jobs", queue.Name(), info.Waiting, info.InProgress, info.LostJobs)
	}
	return err
}

// verifyDeadLetters wants one dead letter for each bad job, and none for another.
func (j *jobs) verifyDeadLetters(ctx context.Context) error {
	history, err := readHistory(ctx, j.room)
	if err != nil {
		return err
	}
	letters := map[string]int{}
	for _, m := range history {
		if seq, ok := strings.CutPrefix(m.Topic, "unibus.dead.prompt."); ok {
			letters[seq]++
		}
	}
	for seq, job := range j.stored {
		want := 0
		if isBad(job.data) {
			want = 1
		}
		if got := letters[fmt.Sprint(seq)]; got != want {
			return fmt.Errorf("job %d has %d dead letters, want %d", seq, got, want)
		}
	}
	return nil
}
