package accounts

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

const (
	// eventInterval is the pause of each publisher, and of a consumer that keeps up with it.
	eventInterval = 3 * time.Second
	// eventBacklog is how many messages every consumer leaves waiting, so that a new replica has some to skip.
	eventBacklog = 3
	// eventSlowness is how many intervals a slow consumer waits between messages. It is long enough for the consumer to
	// move to a new replica while it still needs a message that the replica has dropped.
	eventSlowness = 30
)

// eventPrograms publish to interest and work-queue streams and consume from them, until the test ends.
type eventPrograms struct {
	t          *testing.T
	js         jetstream.JetStream
	readers    []*eventReader
	isDraining atomic.Bool

	mu        sync.Mutex
	confirmed map[string]map[string]uint64 // by stream and payload: the sequence number
}

type eventReader struct {
	consumer     jetstream.Consumer
	stream, name string
	slowness     int             // it takes a message after this many intervals
	got          map[string]bool // by payload; eventPrograms.mu guards it
}

// startEventPrograms makes streams of which every fourth is a work queue. Every second has a further consumer, which falls behind.
func startEventPrograms(t *testing.T, js jetstream.JetStream, streams int) *eventPrograms {
	t.Helper()
	p := &eventPrograms{t: t, js: js, confirmed: map[string]map[string]uint64{}}
	var names []string
	for i := range streams {
		config := jetstream.StreamConfig{Name: fmt.Sprint("E", i), Replicas: 3, Retention: jetstream.InterestPolicy}
		if i%4 == 3 {
			config.Retention = jetstream.WorkQueuePolicy
		}
		createStream(t, js, config, 0)
		names = append(names, config.Name)
		p.confirmed[config.Name] = map[string]uint64{}
	}

	// An empty server replays these steps in order, and drops the messages that it copies before their consumers exist.
	// Creating all streams first gives it time to do that, even on a fast machine.
	for i, name := range names {
		p.addReader(name, jetstream.ConsumerConfig{Durable: "all"}, 1)
		if i%2 == 0 {
			p.addReader(name, jetstream.ConsumerConfig{Durable: "slow", DeliverPolicy: jetstream.DeliverNewPolicy}, eventSlowness)
		}
	}

	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for _, name := range names {
		wg.Go(func() { p.publish(t.Context(), name) })
	}
	for _, r := range p.readers {
		wg.Go(func() { p.consume(t.Context(), r) })
	}
	return p
}

func (p *eventPrograms) addReader(stream string, config jetstream.ConsumerConfig, slowness int) {
	r := &eventReader{stream: stream, name: config.Durable, slowness: slowness, got: map[string]bool{}}
	config.AckWait = 10 * time.Second
	eventually(p.t, "a consumer of "+stream, func(ctx context.Context) (err error) {
		r.consumer, err = p.js.CreateOrUpdateConsumer(ctx, stream, config)
		return err
	})
	p.readers = append(p.readers, r)
}

func (p *eventPrograms) publish(ctx context.Context, stream string) {
	for n := 0; ctx.Err() == nil; n++ {
		payload := fmt.Sprint(n)
		if ack, err := p.js.Publish(ctx, stream, []byte(payload)); err == nil {
			p.mu.Lock()
			p.confirmed[stream][payload] = ack.Sequence
			p.mu.Unlock()
		}
		cluster.Wait(ctx, eventInterval)
	}
}

func (p *eventPrograms) consume(ctx context.Context, r *eventReader) {
	for round := 0; ctx.Err() == nil; round++ {
		waiting := len(p.missing(r))
		if p.isDraining.Load() {
			p.fetch(r, waiting+1)
		} else if waiting > eventBacklog && round%r.slowness == 0 {
			p.fetch(r, 1)
		}
		cluster.Wait(ctx, eventInterval)
	}
}

func (p *eventPrograms) fetch(r *eventReader, count int) {
	batch, err := r.consumer.Fetch(count, jetstream.FetchMaxWait(2*time.Second))
	if err != nil {
		return // the next round tries again
	}
	for m := range batch.Messages() {
		p.mu.Lock()
		r.got[string(m.Data())] = true
		p.mu.Unlock()
		_ = m.Ack() // or it comes again
	}
}

// missing returns the sequence numbers of the confirmed messages that a reader has not got, in order.
func (p *eventPrograms) missing(r *eventReader) (seqs []uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for payload, seq := range p.confirmed[r.stream] {
		if !r.got[payload] {
			seqs = append(seqs, seq)
		}
	}
	slices.Sort(seqs)
	return seqs
}

func (p *eventPrograms) waitForBacklog() {
	p.t.Helper()
	for _, r := range p.readers {
		eventually(p.t, "a backlog in "+r.stream, func(context.Context) error {
			if waiting := len(p.missing(r)); waiting < eventBacklog {
				return fmt.Errorf("%d messages wait", waiting)
			}
			return nil
		})
	}
}

// wantAllDelivered fails the test unless every consumer gets every message that has been confirmed so far.
func (p *eventPrograms) wantAllDelivered() {
	p.t.Helper()
	due := map[*eventReader][]uint64{}
	for _, r := range p.readers {
		due[r] = p.missing(r)
	}
	p.isDraining.Store(true)
	defer p.isDraining.Store(false)
	deliveries, losses := 0, 0
	for _, r := range p.readers {
		var lost []uint64
		eventually(p.t, r.stream+"/"+r.name+" to get or pass its messages", func(ctx context.Context) error {
			c, err := p.js.Consumer(ctx, r.stream, r.name)
			lost = slices.DeleteFunc(p.missing(r), func(seq uint64) bool { return !slices.Contains(due[r], seq) })
			if err == nil && len(lost) > 0 && c.CachedInfo().AckFloor.Stream < slices.Max(lost) {
				err = fmt.Errorf("it lacks %v: %+v", lost, c.CachedInfo())
			}
			return err
		})
		if losses += len(lost); len(lost) > 0 {
			p.t.Errorf("%s/%s has skipped the confirmed messages %v", r.stream, r.name, lost)
		}
		p.mu.Lock()
		deliveries += len(r.got)
		p.mu.Unlock()
	}
	p.t.Logf("so far %d consumers have got %d messages, and lost %d", len(p.readers), deliveries, losses)
}
