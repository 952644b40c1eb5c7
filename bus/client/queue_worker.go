package client

import (
	"cmp"
	"context"
	"math"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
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
	// Grace is the time that running jobs have to finish after the context of Consume is done: see Job.Context.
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
	// Pull until there is a job or a permanent error. fetch returns nil after a temporary failure. If those go on, it
	// records why in f.stallReason, which makes a better timeout message.
	f := &fetcher{queue: q}
	for job == nil && err == nil {
		switch {
		case ctx.Err() != nil && f.stallReason != nil:
			return nil, bus.E(bus.Unavailable, "%s: %w", f.stallReason.Error(), ctx.Err())
		case ctx.Err() != nil:
			return nil, bus.E(bus.Unavailable, "timed out waiting for queue %s: no job was delivered: %w", q.name, ctx.Err())
		}
		err = f.fetch(ctx, 1, func(j *Job) { job = j })
	}

	// If a job arrived, return it even if the pull then failed, because the job has used up a delivery.
	if job == nil {
		return nil, err
	}

	// ctx limits only the wait. The job's own context keeps its values, but must not be canceled with it while the work
	// is being done.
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

	// A worker stops in three stages, each of which ends with a context:
	//
	//  1. ctx: it takes no more jobs.
	//  2. graceCtx, which ends opts.Grace later: running jobs are told to stop.
	//  3. reportCtx: it gives up on sending results that the servers haven't confirmed.
	reportCtx, stopReporting := context.WithCancel(context.WithoutCancel(ctx))
	defer stopReporting()
	graceCtx, endGrace := context.WithCancel(reportCtx)
	defer endGrace()

	// Start the grace period when ctx is canceled. The deferred call only unregisters this callback.
	defer context.AfterFunc(ctx, func() {
		pace.Sleep(graceCtx, opts.Grace)
		endGrace()
	})()

	// Stage 1: fetch jobs and start their handlers, until it is time to stop.
	w := &worker{
		queue: q, callbacks: cmp.Or(opts.Callbacks, &ConsumeCallbacks{}), handler: handler, runCtx: ctx, graceCtx: graceCtx, reportCtx: reportCtx,
		handlerSlots: make(chan struct{}, max(opts.Concurrency, 1)), fetchEnded: make(chan struct{}), claims: map[jobID]*claim{},
	}
	err := w.fetchJobs(ctx, cmp.Or(opts.MaxJobs, math.MaxInt), opts.UntilEmpty)
	close(w.fetchEnded)

	// Stage 2: wait for the running handlers.
	w.handlers.Wait()

	// After a permanent error, don't let the grace period prolong stage 3.
	if err != nil {
		endGrace()
	}

	// Stage 3: wait until every result has been sent. Give up once finalReportTimeout has passed and the grace period
	// is over too.
	go func() {
		pace.Sleep(reportCtx, finalReportTimeout)
		<-graceCtx.Done()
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
	// A worker stops in this order: it takes no more jobs, its grace period ends, and it gives up on unreported
	// results.
	runCtx, graceCtx, reportCtx context.Context

	handlerSlots chan struct{} // semaphore with an element for each running handler
	accepted     int           // deliveries for which a handler was started; only the goroutine of fetchJobs uses it
	fetchEnded   chan struct{} // closed when no request for jobs is open any more
	handlers     sync.WaitGroup
	reporters    sync.WaitGroup // counts each job until its result is reported or abandoned

	mu     sync.Mutex
	claims map[jobID]*claim
}

// jobID identifies a job. The sequence number alone would not, because a room whose stream was lost reuses its numbers.
type jobID struct {
	seq      uint64
	storedAt int64
}

func idOf(job *Job) jobID { return jobID{job.storedSeq, job.Time.UnixNano()} }

// fetchJobs requests jobs and starts a handler for each, until ctx is canceled, maxJobs have been accepted or, with
// untilEmpty, the queue is empty. It returns an error for a permanent failure.
func (w *worker) fetchJobs(ctx context.Context, maxJobs int, untilEmpty bool) error {
	f := &fetcher{queue: w.queue, checkReady: w.callbacks.CheckReady, onStall: w.callbacks.OnStall}
	for isIdle := true; ctx.Err() == nil && w.accepted < maxJobs; {
		if untilEmpty && isIdle && w.queue.isEmpty(ctx) {
			return nil
		}

		// Wait until a handler is free, by taking a slot and returning it at once. Then ask for as many jobs as there
		// are free handlers.
		select {
		case w.handlerSlots <- struct{}{}:
			<-w.handlerSlots
		case <-ctx.Done():
			return nil
		}

		acceptedBefore := w.accepted
		if err := f.fetch(ctx, min(cap(w.handlerSlots)-len(w.handlerSlots), maxJobs-w.accepted), w.accept); err != nil {
			return err
		}
		isIdle = w.accepted == acceptedBefore // the request brought no new job
	}
	return nil
}

// isEmpty reports whether the queue says that it has no unfinished job. After an error it returns false, and leaves it to the
// next request for jobs to find the cause.
func (q *Queue) isEmpty(ctx context.Context) bool {
	info, err := q.consumerInfo(ctx)
	return err == nil && info.NumPending == 0 && info.NumAckPending == 0
}

// accept starts a goroutine that runs the handler for job and then reports its result. If the job is a redelivery that
// needs no new run, it starts nothing.
func (w *worker) accept(job *Job) {
	w.mu.Lock()
	previous := w.claims[idOf(job)]
	if previous != nil && previous.absorbRedelivery(job.delivery) {
		w.mu.Unlock()
		return
	}
	jobClaim := newClaim(w, job)
	w.claims[idOf(job)] = jobClaim
	w.mu.Unlock()

	w.accepted++
	w.handlerSlots <- struct{}{}
	w.handlers.Add(1)
	runHandler := func() {
		defer w.handlers.Done()
		defer func() { <-w.handlerSlots }()
		defer jobClaim.endHandling()
		if previous != nil {
			<-previous.handlerDone // the handler of the earlier delivery may still run after its Nak
		}
		w.handle(jobClaim)
	}

	w.reporters.Go(func() {
		defer w.forget(jobClaim)
		runHandler()
		if err := jobClaim.reportPendingResult(w.reportCtx); err != nil && w.callbacks.OnUnreported != nil {
			w.callbacks.OnUnreported(job, err)
		}
	})
}

// handle runs the application's handler for the job that this worker has claimed. The handler is skipped if the job has
// meanwhile gone to another worker, or if this worker is stopping.
func (w *worker) handle(c *claim) {
	// If this process was paused while the job arrived, another worker may have it by now. If the check fails, the
	// answer is "unknown" and the job runs. reportCtx is the last of the worker's contexts to end, so the check also
	// works during a shutdown.
	owned, _ := c.checkOwnership(w.reportCtx)
	if owned == ownershipMaybeLost || owned.isOver() {
		return
	}

	// A stopping worker hands the job back, unless this is its last delivery, which a Nak would turn into a dead letter.
	isStopping := w.runCtx.Err() != nil
	if isStopping && !c.job.mayBeLastDelivery(w.reportCtx) {
		c.setResultIfOpen(result{kind: resultNak, body: "-NAK"})
		return
	}

	w.callHandler(c.job)
}

// callHandler calls the application's handler for job. The job's context isn't canceled when the worker is told to stop,
// but only when the grace period ends. Even then, a last delivery is left to finish.
func (w *worker) callHandler(job *Job) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(w.runCtx))
	defer cancel()
	stopWatchingGrace := context.AfterFunc(w.graceCtx, func() {
		if !job.mayBeLastDelivery(ctx) {
			cancel()
		}
	})
	defer stopWatchingGrace()

	job.ctx = ctx
	w.handler(job)
}

// forget removes a claim whose result is reported or abandoned.
func (w *worker) forget(c *claim) {
	remove := func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.claims[idOf(c.job)] == c {
			delete(w.claims, idOf(c.job))
		}
	}

	// A redelivery may have been sent before the result arrived. Keep the claim for a while to recognize it.
	if c.mayBeRedelivered() {
		time.AfterFunc(pullExpiry+pullGrace, remove)
		return
	}
	remove()
}
