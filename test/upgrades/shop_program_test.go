package upgrades

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// shopProgram is a stock client with a login token for the account shop. For each order it writes to a stream, a work queue and a
// bucket, and takes the job from the queue again. Like any program on NATS, it repeats what gets no answer.
type shopProgram struct {
	t      *testing.T
	js     jetstream.JetStream
	worker jetstream.Consumer
	stock  jetstream.KeyValue
	done   atomic.Uint64 // the number of finished orders
	stop   func()
}

func startShopProgram(t *testing.T, w *team.World) *shopProgram {
	t.Helper()
	team.MustSucceed(t, w.CLI("account", "grant", "shop", w.Admin.Name))
	token := strings.TrimSpace(team.MustSucceed(t, w.CLI("token", "create", "--account", "shop")))
	p := &shopProgram{t: t}
	cluster.WaitFor(t, time.Minute, "a login with the token", func() error {
		nc, err := nats.Connect(w.NATSURL(1)+","+w.NATSURL(2)+","+w.NATSURL(3), nats.Token(token), nats.RootCAs(w.CA()),
			nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond), nats.IgnoreAuthErrorAbort())
		if err == nil {
			t.Cleanup(nc.Close)
			p.js, err = jetstream.New(nc)
		}
		return err
	})
	cluster.WaitFor(t, time.Minute, "the program's streams", func() error { return p.createStreams(t.Context()) })
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for ; ctx.Err() == nil; cluster.Wait(ctx, 100*time.Millisecond) {
			if p.placeOrder(p.done.Load()+1) == nil {
				p.done.Add(1)
			}
		}
	}()
	p.stop = func() { cancel(); <-stopped }
	t.Cleanup(p.stop)
	return p
}

func (p *shopProgram) createStreams(ctx context.Context) (err error) {
	for name, retention := range map[string]jetstream.RetentionPolicy{"ORDERS": jetstream.LimitsPolicy, "JOBS": jetstream.WorkQueuePolicy} {
		config := jetstream.StreamConfig{Name: name, Retention: retention, Replicas: 3, Duplicates: time.Hour}
		if _, err := p.js.CreateStream(ctx, config); err != nil {
			return err
		}
	}
	if p.worker, err = p.js.CreateConsumer(ctx, "JOBS", jetstream.ConsumerConfig{Durable: "worker", AckWait: 2 * time.Second}); err != nil {
		return err
	}
	p.stock, err = p.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "stock", Replicas: 3})
	return err
}

// placeOrder can be repeated with the same number.
func (p *shopProgram) placeOrder(number uint64) error {
	ctx, cancel := context.WithTimeout(p.t.Context(), 2*time.Second)
	defer cancel()
	id := fmt.Sprint(number)
	_, ordered := p.js.Publish(ctx, "ORDERS", []byte(id), jetstream.WithMsgID(id))
	_, queued := p.js.Publish(ctx, "JOBS", []byte(id), jetstream.WithMsgID(id))
	_, noted := p.stock.PutString(ctx, "last", id)
	p.takeJobs()
	return errors.Join(ordered, queued, noted)
}

// takeJobs finishes the jobs that the queue hands out now. One whose acknowledgement is lost comes again.
func (p *shopProgram) takeJobs() {
	if jobs, err := p.worker.FetchNoWait(100); err == nil {
		for job := range jobs.Messages() {
			_ = job.Ack()
		}
	}
}

func (p *shopProgram) checkProgress() {
	p.t.Helper()
	before := p.done.Load()
	cluster.WaitFor(p.t, time.Minute, "the program in the account to go on", func() error {
		if p.done.Load() == before {
			return fmt.Errorf("it stays at order %d", before)
		}
		return nil
	})
}

// stopAndCheck ends the program, and checks that each of its orders is stored once, and that each job is done.
func (p *shopProgram) stopAndCheck() {
	p.t.Helper()
	p.stop()
	last := p.done.Load() + 1 // which may have been placed in part
	cluster.WaitFor(p.t, time.Minute, "the last order", func() error { return p.placeOrder(last) })
	cluster.WaitFor(p.t, time.Minute, "each order once, and no job left", func() error {
		p.takeJobs()
		for name, messages := range map[string]uint64{"ORDERS": last, "JOBS": 0} {
			s, err := p.js.Stream(p.t.Context(), name)
			if err != nil {
				return err
			}
			if state := s.CachedInfo().State; state.Msgs != messages || state.LastSeq != last {
				return fmt.Errorf("after %d orders, %s has %d messages up to %d", last, name, state.Msgs, state.LastSeq)
			}
		}
		entry, err := p.stock.Get(p.t.Context(), "last")
		if err == nil && string(entry.Value()) != fmt.Sprint(last) {
			err = fmt.Errorf("after %d orders, the bucket has %s", last, entry.Value())
		}
		return err
	})
}
