package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
)

// The servers accept a result from any delivery of a job, however old. A late Nak would start the job again while
// another worker is running it, and a late Term would make a dead letter of a job that has succeeded. So a worker keeps
// track of whether it still owns a job. That is certain as long as the servers have confirmed a progress report within
// every ack wait. An Ack is never late, because the work is done.

const (
	// minAckWait is the shortest ack wait that a queue can have.
	minAckWait = time.Second
	// lateCheckInterval is how often a worker that waits for the redelivery of a job asks whether another worker
	// has finished the job.
	lateCheckInterval = time.Minute
)

var errLateResult = errors.New("it may have gone to another worker, so this result is not confirmed")

// resultKind says how a handler has finished a job.
type resultKind int

const (
	resultNone resultKind = iota
	resultAck
	resultNak
	resultTerm
)

// result is what a worker reports about a job.
type result struct {
	kind  resultKind
	body  string        // the payload of the JetStream ack
	delay time.Duration // the redelivery delay of a Nak
}

// ownership says whether a job still belongs to a worker.
type ownership int

const (
	ownershipUnknown     ownership = iota
	ownershipHeld                  // no other worker can have received the job
	ownershipMaybeLost             // another worker may have it, or may have finished it
	ownershipJobFinished           // the queue's leader no longer waits for a result
	ownershipJobUnknown            // the queue hasn't delivered the job, because it has been recreated since
)

// isOver reports whether the queue expects no result for the job.
func (o ownership) isOver() bool { return o == ownershipJobFinished || o == ownershipJobUnknown }

// claim tracks a worker's hold on one job, from its delivery until its result is reported or abandoned.
type claim struct {
	worker       *worker
	job          *Job
	handlerDone  chan struct{} // closed when the handler has returned
	redelivered  chan struct{} // signaled when the job is delivered to this worker again
	stopProgress func()        // stops the progress reports, and returns when none is in flight

	mu           sync.Mutex
	delivery     delivery      // the newest delivery of the job
	confirmedAt  time.Time     // the earliest time at which the current ack wait can have begun
	maxReportGap time.Duration // the longest time that the servers may have gone without a progress report in this delivery
	result       result
	resultSentAt time.Time // when the result was first sent in this delivery
	isClosed     bool      // nothing is left to report
	isReported   bool      // the servers have the result
}

// newClaim records that worker w has received job, and starts to report the job as in progress in the background, so
// that it isn't redelivered.
func newClaim(w *worker, job *Job) *claim {
	c := &claim{
		worker: w, job: job, handlerDone: make(chan struct{}), redelivered: make(chan struct{}, 1),
		delivery: job.delivery, confirmedAt: job.delivery.notBefore,
	}
	job.claim = c

	ctx, cancel := context.WithCancel(w.reportCtx)
	var progressReports sync.WaitGroup
	progressReports.Go(func() {
		for pace.Sleep(ctx, progressInterval(w.queue.cachedSettings().ackWait)) {
			progressReports.Go(func() { c.reportProgress(ctx) }) // a report that gets no response must not delay the next
		}
	})

	c.stopProgress = func() {
		cancel()
		progressReports.Wait()
	}
	return c
}

// progressInterval returns how often a worker reports a running job as in progress. The interval is short enough that
// two reports can be lost without a redelivery. It is at most 1 s, because an owner may shorten ackWait while the
// worker runs.
func progressInterval(ackWait time.Duration) time.Duration {
	return min(max(ackWait, minAckWait)/4, time.Second)
}

// elapsedIncludingSuspend is like time.Since, but includes any time for which the host was suspended, during which the monotonic
// clock stands still.
func elapsedIncludingSuspend(t time.Time) time.Duration {
	return max(time.Since(t), time.Since(t.Round(0)))
}

// reportProgress tells the servers that the job is still in progress, which restarts its ack wait. If they confirm it,
// the claim records the time of the report and the longest gap between reports so far. isCertainlyOwned uses both to
// tell whether the job may have been redelivered.
func (c *claim) reportProgress(ctx context.Context) {
	sentAt := time.Now()
	if c.worker.queue.sendAck(ctx, c.newestDelivery().ackSubject, "+WPI") != nil {
		return // the next report may get through
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.maxReportGap = c.longestReportGap()
	if sentAt.After(c.confirmedAt) {
		c.confirmedAt = sentAt
	}
}

// longestReportGap returns the longest time for which the servers may have had no progress report. The caller holds mu.
func (c *claim) longestReportGap() time.Duration {
	return max(c.maxReportGap, elapsedIncludingSuspend(c.confirmedAt))
}

func (c *claim) newestDelivery() delivery {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.delivery
}

// mayBeRedelivered reports whether the progress reports have had a gap long enough that the job's ack wait may have
// expired.
func (c *claim) mayBeRedelivered() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longestReportGap() >= minAckWait
}

// absorbRedelivery handles a redelivery d of a job for which this worker already has claim c. It returns true if the
// handler need not run again, because it is still working on the job or has already produced a result. An open claim
// carries on with the new delivery.
func (c *claim) absorbRedelivery(d delivery) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case c.result.kind == resultNak: // this delivery is the retry that the Nak has asked for
		c.isClosed = true
		c.isReported = true
		return false
	case c.isClosed:
		// If the result was reported and the delivery count has risen, the server sent this redelivery just before the
		// result arrived, so ignore it. If the count hasn't risen, the queue was recreated, and the job must run again.
		return c.isReported && d.count > c.delivery.count
	}

	// Switch to the new delivery, which has a new ack wait, and wake up a pending attempt to report the result.
	c.delivery = d
	c.confirmedAt = d.notBefore
	c.maxReportGap = 0
	c.resultSentAt = time.Time{}
	notify(c.redelivered)
	return true
}

// setResultIfOpen records the job's result (Ack, Nak or Term) that is to be reported to the servers. It replaces an earlier
// result, unless that was an Ack. It returns false if the claim is closed, in which case nothing is reported.
func (c *claim) setResultIfOpen(r result) bool {
	if r.kind == resultNak {
		c.stopProgress() // a later progress report would replace the delay of the Nak
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	isReplaceable := c.result.kind != resultAck && c.result != r
	if !c.isClosed && isReplaceable {
		c.result = r
		c.resultSentAt = time.Time{} // the new result hasn't been sent yet
	}
	return !c.isClosed
}

// nakOutcome reports whether the job's result is a Nak. If so, err is nil only if the servers have it.
func (c *claim) nakOutcome() (isNak bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.result.kind == resultNak && !c.isReported {
		err = bus.E(bus.Conflict, "job %d was not handed back in time: %w", c.job.Seq, errLateResult)
	}
	return c.result.kind == resultNak, err
}

// endHandling stops the progress reports after the handler has returned. If the handler set no result, it closes the
// claim, because there is nothing to report.
func (c *claim) endHandling() {
	c.stopProgress()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = c.isClosed || c.result.kind == resultNone
	close(c.handlerDone)
}

// close marks the claim as finished.
func (c *claim) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = true
}

// closeAsReported marks the claim as finished, and records that the servers have the job's result.
func (c *claim) closeAsReported() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = true
	c.isReported = true
}

// isCertainlyOwned reports whether the job is certain not to have been redelivered, given the queue's ack wait. That is
// the case if no gap between progress reports has reached ackWait, and no Nak has become due.
func (c *claim) isCertainlyOwned(ackWait time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	// A Nak that was sent may have arrived even though it wasn't confirmed. The job is then redelivered after the Nak's
	// delay.
	wasNakSent := c.result.kind == resultNak && !c.resultSentAt.IsZero()
	if wasNakSent && elapsedIncludingSuspend(c.resultSentAt) >= c.result.delay {
		return false
	}
	return c.longestReportGap() < ackWait
}

// checkOwnership finds out whether the job still belongs to this worker. It asks the servers only if the job may have
// been redelivered. If they cannot be asked and the answer depends on them, it returns ownershipUnknown and the error.
func (c *claim) checkOwnership(ctx context.Context) (ownership, error) {
	if c.isCertainlyOwned(minAckWait) {
		return ownershipHeld, nil
	}

	ctx, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
	defer cancel()
	q := c.worker.queue
	info, err := q.consumerInfo(ctx) // also refreshes the settings, which an owner may have changed
	latest := c.newestDelivery()
	settings := q.cachedSettings()

	if err == nil && c.job.storedSeq > info.Delivered.Stream {
		return ownershipJobUnknown, nil
	}
	if err == nil && !mayAwaitResult(info, c.job.storedSeq) {
		return ownershipJobFinished, nil
	}

	switch {
	case c.isCertainlyOwned(settings.ackWait), settings.isLastDelivery(latest.count): // the job can't have been redelivered
		return ownershipHeld, nil
	case err != nil:
		return ownershipUnknown, err
	case info.Delivered.Consumer <= latest.number: // the queue has delivered nothing since
		return ownershipHeld, nil
	}
	return ownershipMaybeLost, nil
}

// report sends the job's result to the servers, retrying for up to jetStreamTimeout. The claim stays open, so that the
// result can be reported later, in two cases: after a bus.Unavailable error, and if the result is a Term but another
// worker may have the job by now.
func (c *claim) report(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, jetStreamTimeout)
	defer cancel()

	var lastFailure error
	retry := newRetryBackoff()
	for {
		canRetry, err := c.attemptReport(ctx)
		if !canRetry {
			return err
		}

		if lastFailure == nil || ctx.Err() == nil { // an earlier error is more informative than the timeout
			lastFailure = err
		}
		if !pace.Sleep(ctx, retry.Next()) {
			return bus.E(bus.Unavailable, "the cluster didn't respond in time: %w", lastFailure).WithHint("unibusctl cluster status")
		}
	}
}

// attemptReport makes one attempt to send a job's result (Ack, Nak or Term) to the servers. c, the claim, tracks this
// worker's hold on the job, and is closed once there is nothing more to send. canRetry reports that the attempt failed
// but a later one may succeed.
//
// If the worker has been out of contact, the job may have gone to another worker. An Ack is still sent then, because
// the work is done. A Nak or Term is not, because it would disturb the other worker. An unconfirmed result is sent again
// under the same rule, even if the queue already shows the job as finished.
func (c *claim) attemptReport(ctx context.Context) (canRetry bool, err error) {
	c.mu.Lock()
	jobResult := c.result
	isRetry := !c.resultSentAt.IsZero()
	isClosed := c.isClosed
	c.mu.Unlock()
	if isClosed {
		return false, nil
	}

	q := c.worker.queue
	switch status := q.room.conn.Status(); status {
	case Connected:
	case Closed, Revoked:
		c.close()
		return false, q.errConnectionEnded(status)
	default:
		return true, errors.New("the connection is " + string(status))
	}

	// A Nak puts the job back into the queue. If the worker is stopping, first wait for its open pull request to end.
	// Otherwise that request could receive the job again, and use up one of its deliveries for nothing.
	if jobResult.kind == resultNak && c.worker.runCtx.Err() != nil {
		select {
		case <-c.worker.fetchEnded:
		case <-ctx.Done():
		}
	}

	// Ask who has the job now. Only the first attempt at an Ack skips this. A repeated Ack asks just to learn whether
	// the queue still knows the job.
	if jobResult.kind != resultAck || isRetry {
		owned, err := c.checkOwnership(ctx)
		switch {
		case owned == ownershipJobUnknown && jobResult.kind == resultAck: // the queue that delivered the job is gone
			c.closeAsReported()
			return false, nil
		case c.maySend(jobResult, owned, isRetry):
		case owned == ownershipUnknown: // the servers couldn't be asked
			return c.classifyFailure(ctx, err)
		default: // the job has gone to another worker, or is finished
			return false, c.lateResultError(jobResult, owned)
		}
	}

	if ctx.Err() != nil {
		return true, ctx.Err()
	}

	if err := c.send(ctx, jobResult); err != nil {
		return c.classifyFailure(ctx, err)
	}
	c.closeAsReported()
	return false, nil
}

// maySend reports whether sending r can't disturb another worker. isRetry says that r has been sent before.
func (c *claim) maySend(r result, owned ownership, isRetry bool) bool {
	if r.kind == resultAck || owned == ownershipHeld {
		return true
	}

	// The leader shows a job as finished before it has replicated that. Only its response to the result is proof, so
	// send it again, unless another worker may have been the one that finished the job.
	return owned == ownershipJobFinished && isRetry && c.isCertainlyOwned(c.worker.queue.cachedSettings().ackWait)
}

// send sends r for the job's newest delivery, and records when it was first sent.
func (c *claim) send(ctx context.Context, r result) error {
	c.mu.Lock()
	if c.resultSentAt.IsZero() {
		c.resultSentAt = time.Now()
	}
	c.mu.Unlock()

	q := c.worker.queue
	subject := c.newestDelivery().ackSubject
	return q.sendResult(ctx, subject, r, func() error { return q.sendAck(ctx, subject, r.body) })
}

// classifyFailure decides whether to retry after an attempt to report the job's result has failed. If the cause is
// permanent, such as a deleted queue, it closes the claim and returns that cause. Otherwise it returns true and
// failure.
func (c *claim) classifyFailure(ctx context.Context, failure error) (canRetry bool, err error) {
	if ctx.Err() != nil {
		return true, failure
	}
	if err := c.worker.queue.checkPermanentFailure(ctx); err != nil {
		c.close()
		return false, err
	}
	return true, failure
}

// lateResultError returns the error for a Nak or Term that comes too late, because another worker may have the job. A
// Term is kept while the job is unfinished, and reported if the job is redelivered to this worker.
func (c *claim) lateResultError(r result, owned ownership) error {
	if r.kind == resultNak || owned.isOver() {
		c.close()
	}
	return bus.E(bus.Conflict, "the worker has lost contact for too long during job %d: %w", c.job.Seq, errLateResult)
}

// reportPendingResult runs after the handler has returned, and keeps trying to send the job's result (Ack, Nak or Term)
// to the servers. It returns nil once the result is sent or no longer matters, and an error if it has to give up.
//
// It waits between attempts in one of two ways. After an ordinary failure, it backs off. If the result is late, meaning
// that the job may have gone to another worker, it stands by in case the job comes back.
func (c *claim) reportPendingResult(ctx context.Context) error {
	defer c.close()
	for failures := 0; ; failures++ {
		canRetry, err := c.attemptReport(ctx)
		wait := backoffAfter(failures)
		var stopWaiting <-chan struct{} // nil, and so never ready, unless the result is late

		// Switch to standing by. A late Nak, or a job that has been finished, has closed the claim, and the function
		// returns nil just below. A late Term stays open.
		if errors.Is(err, errLateResult) {
			c.mu.Lock()
			canRetry = !c.isClosed
			c.mu.Unlock()
			wait = lateCheckInterval          // check occasionally whether the job has been finished
			stopWaiting = c.worker.fetchEnded // once the worker stops pulling, the job cannot come back to it
			err = nil                         // being late isn't a failure
		}
		if !canRetry {
			return err
		}

		select {
		case <-time.After(wait):
		case <-c.redelivered: // the job has come back, so the result can be sent
		case <-c.worker.queue.room.conn.state().changed: // the connection's state has changed
		case <-stopWaiting:
			return nil
		case <-ctx.Done():
			return err
		}
	}
}
