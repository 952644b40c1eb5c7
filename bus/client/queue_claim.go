package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"unibus.internal/bus"
)

// The servers accept a result from any delivery of a job, however old. A late Nak would start the job beside the worker that has
// it now, and a late Term would make a dead letter of a job that has succeeded. So a worker keeps track of whether a job is still
// its own: that is certain as long as the servers have confirmed a report of progress within every ack wait. An Ack is never late,
// because the work is done.

const (
	// minAckWait is the shortest ack wait that a queue can have.
	minAckWait = time.Second
	// lateCheckInterval is how often a worker that waits for the redelivery of a job asks whether another worker
	// has finished the job.
	lateCheckInterval = time.Minute
)

var errLateResult = errors.New("it may have gone to another worker, so this result is not reported")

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
	body  string
	delay time.Duration // of a Nak
}

// standing says whether a job still belongs to a worker.
type standing int

const (
	standingUnknown  standing = iota
	standingOwn               // nobody else can have got the job
	standingLate              // another worker may have it, or may have finished it
	standingFinished          // the queue waits for no result
)

// claim is a job of a worker, from its delivery until its result is reported or given up.
type claim struct {
	worker       *worker
	job          *Job
	handled      chan struct{} // closed when the handler has returned
	redelivered  chan struct{}
	stopProgress func() // returns when no further report of progress is sent

	mu          sync.Mutex
	delivery    delivery      // the newest delivery of the job
	confirmedAt time.Time     // the earliest time at which the current ack wait can have begun
	silence     time.Duration // the longest time for which the ack wait may have run in this delivery
	result      result
	sentAt      time.Time // when the result was first sent in this delivery
	isClosed    bool      // nothing is left to report
	isReported  bool      // the servers have the result
}

func newClaim(w *worker, job *Job) *claim {
	c := &claim{
		worker: w, job: job, handled: make(chan struct{}), redelivered: make(chan struct{}, 1),
		delivery: job.delivery, confirmedAt: job.delivery.notBefore,
	}
	job.claim = c
	ctx, cancel := context.WithCancel(w.reporting)
	var reports sync.WaitGroup
	reports.Go(func() {
		for sleep(ctx, progressInterval(w.queue.lastSettings().ackWait)) {
			reports.Go(func() { c.reportProgress(ctx) }) // a report that gets no response must not delay the next
		}
	})
	c.stopProgress = func() {
		cancel()
		reports.Wait()
	}
	return c
}

// progressInterval returns how often a worker reports a running job as in progress. The interval is short enough that
// two reports can be lost without a redelivery. It is at most 1 s, because an owner may shorten ackWait while the
// worker runs.
func progressInterval(ackWait time.Duration) time.Duration {
	return min(max(ackWait, minAckWait)/4, time.Second)
}

// elapsedSince is time.Since that includes a suspension of the machine, during which the monotonic clock stands still.
func elapsedSince(t time.Time) time.Duration {
	return max(time.Since(t), time.Since(t.Round(0)))
}

func (c *claim) reportProgress(ctx context.Context) {
	sentAt := time.Now()
	if c.worker.queue.sendAck(ctx, c.newestDelivery().ackSubject, "+WPI") != nil {
		return // the next report may get through
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silence = c.longestSilence()
	if sentAt.After(c.confirmedAt) {
		c.confirmedAt = sentAt
	}
}

// longestSilence returns the longest time for which the servers may have had no report of progress. The caller holds mu.
func (c *claim) longestSilence() time.Duration { return max(c.silence, elapsedSince(c.confirmedAt)) }

func (c *claim) newestDelivery() delivery {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.delivery
}

func (c *claim) mayBeRedelivered() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longestSilence() >= minAckWait
}

// absorb handles a redelivery of the job that this worker has already. It returns true if the handler need not run again.
func (c *claim) absorb(d delivery) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.result.kind == resultNak: // this delivery is the retry that the Nak has asked for
		c.isClosed = true
		return false
	case c.isClosed:
		return c.isReported && d.count > c.delivery.count // a count that has not risen means that the queue was created anew
	}
	c.delivery = d
	c.confirmedAt = d.notBefore
	c.silence = 0
	c.sentAt = time.Time{}
	notify(c.redelivered)
	return true
}

// setResult records the result that is to be reported. It returns false if the claim is closed, in which case nothing is reported.
func (c *claim) setResult(r result) bool {
	if r.kind == resultNak {
		c.stopProgress() // a later report of progress would replace the delay of the Nak
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	isReplaceable := c.result.kind != resultAck && c.result != r
	if !c.isClosed && isReplaceable {
		c.result = r
		c.sentAt = time.Time{}
	}
	return !c.isClosed
}

func (c *claim) hasNak() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.result.kind == resultNak
}

// endHandling is called when the handler has returned.
func (c *claim) endHandling() {
	c.stopProgress()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = c.isClosed || c.result.kind == resultNone
	close(c.handled)
}

func (c *claim) close(isReported bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isClosed = true
	c.isReported = c.isReported || isReported
}

// isCertainlyOwn reports whether the servers had no reason to deliver the job again.
func (c *claim) isCertainlyOwn(ackWait time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	wasNakSent := c.result.kind == resultNak && !c.sentAt.IsZero()
	if wasNakSent && elapsedSince(c.sentAt) >= c.result.delay { // the Nak may have arrived, and only its confirmation been lost
		return false
	}
	return c.longestSilence() < ackWait
}

// checkStanding finds out whether the job still belongs to this worker. It asks the servers only if the job may have
// been redelivered. If they cannot be asked, it returns standingUnknown and the error.
func (c *claim) checkStanding(ctx context.Context) (standing, error) {
	if c.isCertainlyOwn(minAckWait) {
		return standingOwn, nil
	}
	ctx, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
	defer cancel()
	q := c.worker.queue
	info, err := q.consumerInfo(ctx) // an owner may have changed the settings
	d := c.newestDelivery()
	settings := q.lastSettings()
	if err == nil && !isAwaited(info, c.job.storedSeq) {
		return standingFinished, nil
	}
	switch {
	case c.isCertainlyOwn(settings.ackWait), settings.isLastDelivery(d.count):
		return standingOwn, nil
	case err != nil:
		return standingUnknown, err
	case info.Delivered.Consumer <= d.number: // nothing was delivered since
		return standingOwn, nil
	}
	return standingLate, nil
}

// report tries for up to jetStreamTimeout to report the result. After a bus.Unavailable error, and after a late Term, the claim
// stays open.
func (c *claim) report(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, jetStreamTimeout)
	defer cancel()
	var cause error
	retry := newRetryBackoff()
	for {
		again, err := c.attemptReport(ctx)
		if !again {
			return err
		}
		if cause == nil || ctx.Err() == nil { // an earlier error says more than the end of ctx
			cause = err
		}
		if !sleep(ctx, retry.next()) {
			return bus.E(bus.Unavailable, "the cluster didn't respond in time: %w", cause).WithHint("unibusctl cluster status")
		}
	}
}

// attemptReport sends the result once, unless it is late. again reports that a later attempt may succeed.
func (c *claim) attemptReport(ctx context.Context) (again bool, err error) {
	c.mu.Lock()
	r := c.result
	wasSent := !c.sentAt.IsZero()
	isClosed := c.isClosed
	c.mu.Unlock()
	if isClosed {
		return false, nil
	}
	q := c.worker.queue
	switch status := q.room.conn.Status(); status {
	case Connected:
	case Closed, Revoked:
		c.close(false)
		return false, q.errConnectionEnded(status)
	default:
		return true, errors.New("the connection is " + string(status))
	}
	if r.kind == resultNak && c.worker.running.Err() != nil {
		select {
		case <-c.worker.fetchEnded: // wait for the pull to end, or it could get the job back and use up another delivery
		case <-ctx.Done():
		}
	}
	if r.kind != resultAck || wasSent {
		standing, err := c.checkStanding(ctx)
		switch {
		case standing == standingFinished && wasSent:
			c.close(true)
			return false, nil
		case r.kind == resultAck, standing == standingOwn:
		case standing == standingUnknown:
			return c.diagnose(ctx, err)
		default:
			return false, c.refuseLate(r, standing)
		}
	}
	if ctx.Err() != nil {
		return true, ctx.Err()
	}
	c.mu.Lock()
	if c.sentAt.IsZero() {
		c.sentAt = time.Now()
	}
	c.mu.Unlock()
	if err := q.sendAck(ctx, c.newestDelivery().ackSubject, r.body); err != nil {
		return c.diagnose(ctx, err)
	}
	c.close(true)
	return false, nil
}

// diagnose returns the results of attemptReport after a failure.
func (c *claim) diagnose(ctx context.Context, failure error) (again bool, err error) {
	if ctx.Err() != nil {
		return true, failure
	}
	if err := c.worker.queue.diagnose(ctx); err != nil {
		c.close(false)
		return false, err
	}
	return true, failure
}

// refuseLate returns the error for a result that comes too late. A Term is kept, and reported if the job is
// redelivered to this worker.
func (c *claim) refuseLate(r result, s standing) error {
	if r.kind == resultNak || s == standingFinished {
		c.close(false)
	}
	return bus.E(bus.Conflict, "the worker has lost contact for too long during job %d: %w", c.job.Seq, errLateResult)
}

// reportKept reports a result that the handler has left unreported. It returns an error if it gives up.
func (c *claim) reportKept(ctx context.Context) error {
	defer c.close(false)
	for failures := 0; ; failures++ {
		again, err := c.attemptReport(ctx)
		wait := backoffAfter(failures)
		var stopped <-chan struct{}
		if errors.Is(err, errLateResult) {
			c.mu.Lock()
			again = !c.isClosed
			c.mu.Unlock()
			wait = lateCheckInterval
			stopped = c.worker.fetchEnded // once the worker stops pulling, the job cannot come back to it
			err = nil                     // the job is another worker's, or is redelivered
		}
		if !again {
			return err
		}
		select {
		case <-time.After(wait):
		case <-c.redelivered:
		case <-c.worker.queue.room.conn.state().changed:
		case <-stopped:
			return nil
		case <-ctx.Done():
			return err
		}
	}
}
