package power

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// appQueue publishes jobs, and takes them with durable consumers. Each consumer must get each job, and none again after its
// acknowledgement was confirmed.
type appQueue struct {
	*appStream
	workers []*appWorker
	repeats []uint64 // acknowledged jobs that came again from a consumer with one replica, which confirms before it stores
}

type appWorker struct {
	jetstream.Consumer
	isReplicated bool
	waiting      map[uint64][]byte // the jobs that it has not received
	acked        map[uint64]bool
}

func (w *world) newQueue(account string, config jetstream.StreamConfig, consumers ...string) *appQueue {
	w.t.Helper()
	q := &appQueue{appStream: w.addStream(account, config)}
	for _, name := range consumers {
		w.addWorker(q, jetstream.ConsumerConfig{Durable: name})
	}
	return q
}

func (w *world) addWorker(q *appQueue, config jetstream.ConsumerConfig) {
	w.t.Helper()
	config.AckWait = 3 * time.Second
	if q.config.Retention == jetstream.InterestPolicy { // which drops the other subjects at once
		config.FilterSubject = q.prefix + "job.>"
	}
	worker := &appWorker{isReplicated: q.isReplicated() && config.Replicas != 1, waiting: map[uint64][]byte{}, acked: map[uint64]bool{}}
	w.mustCall(func(ctx context.Context) (err error) {
		worker.Consumer, err = q.handle.CreateOrUpdateConsumer(ctx, config)
		return err
	})
	q.workers = append(q.workers, worker)
}

func (q *appQueue) step(ctx context.Context, random *rand.Rand) error {
	isInterest := q.config.Retention == jetstream.InterestPolicy
	if isInterest && (len(q.workers) == 0 || random.IntN(6) == 0) {
		defer q.forget(func(_ uint64, m appMessage) bool { return m.subject == q.prefix+"unwanted" })
		return q.publish(ctx, "unwanted", compressible(random, 100))
	}
	if random.IntN(2) == 0 {
		return q.addJobs(ctx, random, 1)
	}
	for _, worker := range q.workers {
		if len(worker.waiting) == 0 {
			continue
		}
		if err := q.take(ctx, worker); err != nil && !errors.Is(err, errNoJob) {
			return err
		}
	}
	return nil
}

func (q *appQueue) addJobs(ctx context.Context, random *rand.Rand, count int) error {
	for range count {
		data := compressible(random, 100+random.IntN(3000))
		if err := q.publish(ctx, "job.small", data); err != nil {
			return err
		}
		for _, worker := range q.workers {
			worker.waiting[q.last] = data
		}
	}
	return nil
}

var errNoJob = errors.New("no job was finished")

// take tries once to receive and acknowledge a job. Any error but errNoJob is a broken promise.
func (q *appQueue) take(ctx context.Context, worker *appWorker) error {
	m, err := worker.Next(jetstream.FetchMaxWait(time.Second))
	if err != nil {
		return fmt.Errorf("%w: %w", errNoJob, err)
	}
	meta, err := m.Metadata()
	if err != nil {
		return err
	}
	seq := meta.Sequence.Stream
	switch want, isWaiting := worker.waiting[seq]; {
	case isWaiting && !bytes.Equal(m.Data(), want):
		return fmt.Errorf("job %d has changed", seq)
	case worker.acked[seq] && worker.isReplicated:
		return fmt.Errorf("%s has received job %d again, whose acknowledgement was confirmed", meta.Consumer, seq)
	case worker.acked[seq]:
		q.repeats = append(q.repeats, seq)
	}
	delete(worker.waiting, seq)
	if job, isKnown := q.stored[seq]; isKnown && q.config.Retention != jetstream.LimitsPolicy && worker == q.workers[len(q.workers)-1] {
		job.mayBeGone = true
		q.stored[seq] = job
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := m.DoubleAck(ctx); err != nil {
		return fmt.Errorf("%w: %w", errNoJob, err)
	}
	worker.acked[seq] = true
	return nil
}

// drain takes jobs until the consumers have none left. Each must then have received all.
func (q *appQueue) drain(ctx context.Context) error {
	for _, worker := range q.workers {
		var info *jetstream.ConsumerInfo
		for info == nil || info.NumPending > 0 || info.NumAckPending > 0 {
			if info != nil {
				if err := q.take(ctx, worker); err != nil && !errors.Is(err, errNoJob) {
					return brokenPromise{err}
				}
			}
			err := call(ctx, func(ctx context.Context) (err error) {
				info, err = worker.Info(ctx)
				return err
			})
			if err != nil {
				return fmt.Errorf("%s: %w", worker.CachedInfo().Name, err)
			}
		}
		for seq := range worker.waiting {
			return fmt.Errorf("%s has not received job %d, and has delivered %+v", info.Name, seq, info.Delivered)
		}
	}
	return nil
}

func (q *appQueue) verify(ctx context.Context) error {
	if err := q.appStream.verify(ctx); err != nil {
		return err
	}

	// If the power fails between a job's acknowledgement and its removal, nats-server may keep the job in a replicated
	// stream. That is a known bug, so delete the last few finished jobs here. All others must go by themselves.
	const maxLeftovers = 3
	var finishedEarlier []uint64
	for seq, job := range q.stored {
		if job.mayBeGone && q.isReplicated() && q.config.Retention != jetstream.LimitsPolicy {
			finishedEarlier = append(finishedEarlier, seq)
		}
	}
	slices.Sort(finishedEarlier)

	if err := q.drain(ctx); err != nil {
		return err
	}
	for _, seq := range finishedEarlier[max(0, len(finishedEarlier)-maxLeftovers):] {
		if err := q.remove(ctx, seq, false /* erases */); err != nil {
			return err
		}
	}
	return nil
}

func (q *appQueue) empty(ctx context.Context, _ *rand.Rand) error {
	if err := q.drain(ctx); err != nil || q.config.Retention != jetstream.LimitsPolicy {
		return err
	}
	return q.removeEach(ctx, false)
}
