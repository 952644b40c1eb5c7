package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

const (
	// pullExpiry is how long one pull request for jobs stays open. If the server has not reported the expiry pullGrace
	// later, the request is considered lost. There is no other way to notice a request that was lost in a failover.
	pullExpiry, pullGrace = 4 * time.Second, time.Second
	// handBackTimeout limits the wait for the Nak of a job that has arrived after the worker was stopped.
	handBackTimeout = 2 * time.Second
	maxConcurrency  = 1000
)

// ConsumeOptions configures Queue.Consume.
type ConsumeOptions struct {
	// Concurrency is the number of jobs that are handled at once, up to 1,000. 0 means 1.
	Concurrency int
}

// Next waits for one job and returns it. If the work can take longer than QueueConfig.AckWait, call Job.InProgress
// periodically. Next returns a bus.Unavailable error if ctx ends before a job arrives. Its other errors are those of
// Consume.
func (q *Queue) Next(ctx context.Context) (job *Job, err error) {
	for job == nil && err == nil {
		if ctx.Err() != nil {
			return nil, bus.E(bus.Unavailable, "queue %s has delivered no job in time: %w", q.name, ctx.Err())
		}
		err = q.fetch(ctx, 1, func(j *Job) { job = j })
	}
	if job != nil {
		return job, nil
	}
	return nil, err
}

// Consume calls handler for each job until ctx ends, and then returns nil once all handlers have returned. It takes a
// job only when a handler is free, and reports it as in progress while the handler runs. The handler must finish the
// job, for example with Job.Ack, and should use a context that outlives ctx for that.
//
// Consume keeps running through failovers and while the user is suspended. It returns a bus.NotFound error if the queue
// is deleted, bus.Forbidden if the user may not write in the room, and bus.Unauthenticated if the user is revoked.
func (q *Queue) Consume(ctx context.Context, opts ConsumeOptions, handler func(*Job)) error {
	if opts.Concurrency < 0 || opts.Concurrency > maxConcurrency {
		return bus.E(bus.Invalid, "the concurrency of a worker is 1 to %d", maxConcurrency)
	}
	busy := make(chan struct{}, max(opts.Concurrency, 1))
	var handlers sync.WaitGroup
	defer handlers.Wait()
	for ctx.Err() == nil {
		select {
		case busy <- struct{}{}: // waits for a free handler
			<-busy
		case <-ctx.Done():
			return nil
		}
		err := q.fetch(ctx, cap(busy)-len(busy), func(job *Job) {
			busy <- struct{}{}
			handlers.Go(func() {
				defer func() { <-busy }()
				q.handle(ctx, job, handler)
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// handle calls handler for job, and reports the job as in progress while handler runs. If ctx has already ended, it
// returns the job to the queue instead.
func (q *Queue) handle(ctx context.Context, job *Job, handler func(*Job)) {
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	if ctx.Err() != nil {
		lasting, cancel := context.WithTimeout(lasting, handBackTimeout)
		defer cancel()
		_ = job.Nak(lasting) // otherwise the ack wait hands it back
		return
	}
	go func() {
		for sleep(lasting, progressInterval(time.Duration(q.ackWait.Load()))) {
			_ = job.InProgress() // the next one may arrive
		}
	}()
	handler(job)
}

// progressInterval returns how often a worker reports a running job as in progress. The interval is short enough that
// two reports can be lost without a redelivery. It is at most 1 s, because an owner may shorten ackWait while the
// worker runs.
func progressInterval(ackWait time.Duration) time.Duration {
	return min(max(ackWait, time.Second)/4, time.Second)
}

// fetch makes one pull request for up to batch jobs, and calls deliver for each. It returns an error only for a
// permanent failure.
func (q *Queue) fetch(ctx context.Context, batch int, deliver func(*Job)) error {
	c := q.room.conn
	if err := q.checkMayWork(ctx); err != nil {
		return err
	}
	switch state := c.state(); {
	case state.status == Closed:
		return bus.E(bus.Unavailable, "the connection is closed")
	case state.status == Revoked:
		return errRevoked(c.key)
	case state.status != Connected:
		select {
		case <-state.changed:
		case <-ctx.Done():
		}
		return nil
	case q.pull(ctx, state.changed, batch, deliver) || !sleep(ctx, minRetryDelay):
		return nil
	}
	return q.diagnose(ctx)
}

// diagnose checks whether a pull or an ack went unanswered for a permanent reason: the queue is gone, or the user may
// not write in the room. It returns that error, or nil. The JetStream protocol itself does not report these causes.
func (q *Queue) diagnose(ctx context.Context) error {
	if err := q.checkMayWork(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	notify(q.room.conn.refreshSignal)
	if _, err := q.consumerInfo(ctx); bus.CodeOf(err) == bus.NotFound {
		return cmp.Or(q.checkRole(ctx), err)
	}
	return nil
}

// pull sends one JetStream pull request for up to batch jobs, and calls deliver for each. It reports whether the
// request ended normally, by filling the batch or expiring. Each request has its own subscription, so that the server
// drops an abandoned request instead of wasting a delivery on it.
func (q *Queue) pull(ctx context.Context, disconnected <-chan struct{}, batch int, deliver func(*Job)) bool {
	nc := q.room.conn.liveConn().nc
	arrived := make(chan *nats.Msg, batch+1)
	sub, err := nc.ChanSubscribe(nc.NewInbox(), arrived)
	if err != nil {
		return false
	}
	isExpired := false
	receive := func(m *nats.Msg) (more bool) {
		job := q.newJob(m)
		if job == nil {
			isExpired = m.Header.Get("Status") == "408"
			return false
		}
		deliver(job)
		batch--
		return batch > 0
	}
	request := fmt.Appendf(nil, `{"batch":%d,"expires":%d}`, batch, pullExpiry)
	isOpen := nc.PublishRequest(bus.JetStreamPrefix(q.room.conn.key)+".CONSUMER.MSG.NEXT."+q.subject(), sub.Subject, request) == nil
	ctx, cancel := context.WithTimeout(ctx, pullExpiry+pullGrace)
	defer cancel()
	for isOpen {
		select {
		case m := <-arrived:
			isOpen = receive(m)
		case <-disconnected:
			isOpen = false
		case <-ctx.Done():
			isOpen = false
		}
	}
	_ = sub.Unsubscribe() // the connection may be closed
	for batch > 0 && len(arrived) > 0 {
		receive(<-arrived)
	}
	return batch == 0 || isExpired
}

// checkMayWork returns a bus.Forbidden error if the user may not write in the room, and so may not take jobs. It asks
// the API only if the cached room list does not show write permission.
func (q *Queue) checkMayWork(ctx context.Context) error {
	c := q.room.conn
	c.mu.Lock()
	isWriter := slices.ContainsFunc(c.rooms, q.allowsWork)
	c.mu.Unlock()
	if isWriter || c.Status() != Connected {
		return nil
	}
	return q.checkRole(ctx)
}

// checkRole asks the API whether the user may write in the queue's room, and returns a bus.Forbidden error if not. It
// returns nil if the API request fails, because the nodes enforce the permission anyway.
func (q *Queue) checkRole(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
	defer cancel()
	if me, err := q.room.conn.cfg.API.Me(ctx); err == nil && !slices.ContainsFunc(me.Rooms, q.allowsWork) {
		return bus.E(bus.Forbidden, "only writers of room %s take the jobs of its queues", q.room.id).
			WithHint("unibusctl room show %s", q.room.id)
	}
	return nil
}

func (q *Queue) allowsWork(g bus.RoomGrant) bool { return g.Room == q.room.id && g.Role.MayPublish() }
