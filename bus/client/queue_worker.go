package client

import (
	"cmp"
	"context"
	"math"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	maxConcurrency = 1000
	// finalReportTimeout is how long a worker that is stopping still tries to report results after its last handler has
	// returned, even if its grace period is over.
	finalReportTimeout = 5 * time.Second
)

// ConsumeOptions configures Queue.Consume.
type ConsumeOptions struct {
	// Concurrency is the number of jobs that are handled at once, up to 1,000. 0 means 1.
	Concurrency int
	// Grace is the time that running jobs have to finish after the context of Consume has ended: see Job.Context.
	Grace time.Duration
	// MaxJobs makes Consume return when it has handled that many deliveries, whatever their results. 0 means no limit.
	MaxJobs int
	// UntilEmpty makes Consume return when the queue has no unfinished job. It waits for delayed jobs, and for those of other
	// workers, which may come back. It notices that within about 5 s.
	UntilEmpty bool
	// Callbacks may be nil.
	Callbacks *ConsumeCallbacks
}

// ConsumeCallbacks lets your application pause and monitor Queue.Consume. Any field may be nil.
type ConsumeCallbacks struct {
	// CheckReady is called before each fetch. Use it to check a dependency that every job needs, such as a database. While
	// it returns an error, the worker takes no jobs, so no delivery attempts are wasted.
	CheckReady func(context.Context) error
	// OnStall is called with the reason when the worker cannot get jobs, again when the reason changes, and with nil when it
	// continues. A lost connection is reported to DialConfig.OnStatus instead.
	OnStall func(why error)
	// OnUnreported is called when Consume stops trying to report a job's result to the servers. The job may then run
	// again. Calls can be concurrent.
	OnUnreported func(job *Job, why error)
}

// Next waits for one job and returns it. If the work can take longer than QueueConfig.AckWait, call Job.InProgress
// periodically. Next returns a bus.Unavailable error if ctx is done before a job arrives. For other errors, see
// Consume.
func (q *Queue) Next(ctx context.Context) (job *Job, err error) {
	f := &fetcher{queue: q}
	for job == nil && err == nil {
		switch {
		case ctx.Err() != nil && f.stall != nil:
			return nil, bus.E(bus.Unavailable, "%s: %w", f.stall.Error(), ctx.Err())
		case ctx.Err() != nil:
			return nil, bus.E(bus.Unavailable, "timed out waiting for queue %s: no job was delivered: %w", q.name, ctx.Err())
		}
		err = f.fetch(ctx, 1, func(j *Job) { job = j })
	}
	if job == nil {
		return nil, err
	}
	job.ctx = context.WithoutCancel(ctx)
	return job, nil
}

// Consume calls handler for each job until ctx is done or a stop condition in opts is met. It then waits for running
// handlers and returns nil. It only fetches a job when a handler is free, and marks the job as in progress while the
// handler runs.
//
// The handler must finish each job, for example with Job.Ack. Use Job.Context for the work, so that stopping a worker
// during a deployment doesn't turn jobs into dead letters.
//
// One call to Consume never runs the same job concurrently. If Ack or a similar method returns bus.Unavailable, Consume
// remembers the result and reports it later. Redeliveries in the meantime don't reach the handler.
//
// Consume keeps running through failovers and while the user is suspended. It returns bus.NotFound if the queue is
// deleted, bus.Forbidden if the user can't write to the room, and bus.Unauthenticated if the user is revoked.
func (q *Queue) Consume(ctx context.Context, opts ConsumeOptions, handler func(*Job)) error {
	switch {
	case opts.Concurrency < 0 || opts.Concurrency > maxConcurrency:
		return bus.E(bus.Invalid, "the concurrency of a worker must be 1 to %d", maxConcurrency)
	case opts.Grace < 0:
		return bus.E(bus.Invalid, "the grace period of a worker must not be negative")
	case opts.MaxJobs < 0:
		return bus.E(bus.Invalid, "a worker's job limit must not be negative")
	}
	reporting, stopReporting := context.WithCancel(context.WithoutCancel(ctx))
	defer stopReporting()
	grace, endGrace := context.WithCancel(reporting)
	defer endGrace()
	defer context.AfterFunc(ctx, func() {
		sleep(grace, opts.Grace)
		endGrace()
	})()
	w := &worker{
		queue: q, callbacks: cmp.Or(opts.Callbacks, &ConsumeCallbacks{}), handler: handler, running: ctx, grace: grace, reporting: reporting,
		busy: make(chan struct{}, max(opts.Concurrency, 1)), fetchEnded: make(chan struct{}), claims: map[jobID]*claim{},
	}
	err := w.fetchJobs(ctx, cmp.Or(opts.MaxJobs, math.MaxInt), opts.UntilEmpty)
	close(w.fetchEnded)
	w.handlers.Wait()
	if err != nil {
		endGrace()
	}
	go func() {
		sleep(reporting, finalReportTimeout)
		<-grace.Done()
		stopReporting()
	}()
	w.reporters.Wait()
	return err
}

// worker is one call of Queue.Consume.
type worker struct {
	queue     *Queue
	callbacks *ConsumeCallbacks
	handler   func(*Job)
	// A worker stops in this order: it takes no more jobs, its grace period ends, and it gives up its kept results.
	running, grace, reporting context.Context

	busy       chan struct{} // has an element for each handler that runs
	accepted   int           // deliveries for which a handler was started; only the goroutine of fetchJobs uses it
	fetchEnded chan struct{} // closed when no request for jobs is open any more
	handlers   sync.WaitGroup
	reporters  sync.WaitGroup // each job, until its result is reported or given up

	mu     sync.Mutex
	claims map[jobID]*claim
}

// jobID identifies a job. The sequence number alone would not, because a room whose stream was lost uses its numbers again.
type jobID struct {
	seq      uint64
	storedAt int64
}

func idOf(job *Job) jobID { return jobID{job.storedSeq, job.Time.UnixNano()} }

func (w *worker) fetchJobs(ctx context.Context, maxJobs int, untilEmpty bool) error {
	f := &fetcher{queue: w.queue, checkReady: w.callbacks.CheckReady, onStall: w.callbacks.OnStall}
	for isIdle := true; ctx.Err() == nil && w.accepted < maxJobs; {
		if untilEmpty && isIdle && w.queue.isEmpty(ctx) {
			return nil
		}
		select {
		case w.busy <- struct{}{}: // waits for a free handler
			<-w.busy
		case <-ctx.Done():
			return nil
		}
		before := w.accepted
		if err := f.fetch(ctx, min(cap(w.busy)-len(w.busy), maxJobs-w.accepted), w.accept); err != nil {
			return err
		}
		isIdle = w.accepted == before
	}
	return nil
}

// isEmpty reports whether the queue says that it has no unfinished job. After an error it returns false, and leaves it to the
// next request for jobs to find the cause.
func (q *Queue) isEmpty(ctx context.Context) bool {
	info, err := q.consumerInfo(ctx)
	return err == nil && info.NumPending == 0 && info.NumAckPending == 0
}

// accept starts a handler for job, unless this worker has the job already.
func (w *worker) accept(job *Job) {
	w.mu.Lock()
	previous := w.claims[idOf(job)]
	if previous != nil && previous.absorb(job.delivery) {
		w.mu.Unlock()
		return
	}
	c := newClaim(w, job)
	w.claims[idOf(job)] = c
	w.mu.Unlock()

	w.accepted++
	w.busy <- struct{}{}
	w.handlers.Add(1)
	w.reporters.Go(func() {
		defer w.forget(c)
		w.handle(c, previous)
		if err := c.reportKept(w.reporting); err != nil && w.callbacks.OnUnreported != nil {
			w.callbacks.OnUnreported(job, err)
		}
	})
}

// handle runs the handler for the job of c. previous is the claim of an earlier delivery that was handed back, or nil.
func (w *worker) handle(c, previous *claim) {
	defer w.handlers.Done()
	defer func() { <-w.busy }()
	defer c.endHandling()
	if previous != nil {
		<-previous.handled // the handler of the earlier delivery may still run after its Nak
	}
	job := c.job
	if s, _ := c.checkStanding(w.reporting); s == standingLate || s == standingFinished { // this process was paused while the job arrived
		return
	}
	if w.running.Err() != nil && !job.mayBeLastDelivery(w.reporting) {
		c.setResult(result{kind: resultNak, body: "-NAK"})
		return
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(w.running))
	defer cancel()
	defer context.AfterFunc(w.grace, func() {
		if !job.mayBeLastDelivery(ctx) {
			cancel()
		}
	})()
	job.ctx = ctx
	w.handler(job)
}

// forget removes a claim whose result is reported or given up.
func (w *worker) forget(c *claim) {
	remove := func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.claims[idOf(c.job)] == c {
			delete(w.claims, idOf(c.job))
		}
	}
	if c.mayBeRedelivered() { // a redelivery may have been sent before the result arrived
		time.AfterFunc(pullExpiry+pullGrace, remove)
		return
	}
	remove()
}
