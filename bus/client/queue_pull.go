package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

const (
	// pullExpiry is how long one pull request for jobs stays open. If the server has not reported the expiry pullGrace
	// later, the request is considered lost. There is no other way to notice a request that was lost in a failover.
	pullExpiry = 4 * time.Second
	pullGrace  = time.Second
	// minPullInterval limits the rate of pull requests if the queue lets them expire immediately.
	minPullInterval = 100 * time.Millisecond
	// maxPullDelay limits the backoff after failed requests, because that delay adds to the time that a worker loses in a failover.
	maxPullDelay = 3 * time.Second
	// stallAfter is how long requests must keep failing before that is reported. It is long enough that the change
	// of a leader is not reported.
	stallAfter = 2 * time.Second
	// pullDrainTimeout limits the wait for jobs that are on their way when a request is withdrawn.
	pullDrainTimeout = 500 * time.Millisecond
)

var (
	errPullUnanswered  = errors.New("no node responds to the request")
	errPullInterrupted = errors.New("the connection has changed")
)

// pullLimitError is the server's description of why it rejected a pull request that exceeds the queue's limits.
type pullLimitError string

func (e pullLimitError) Error() string {
	if strings.Contains(string(e), "MaxWaiting") {
		return "as many workers are idle as its max_waiting allows"
	}
	return "the server says: " + string(e)
}

// fetcher requests the jobs of one worker, and backs off while that fails.
type fetcher struct {
	queue      *Queue
	checkReady func(context.Context) error // may be nil
	onStall    func(error)                 // may be nil

	failures     int // consecutive failures
	failingSince time.Time
	stallReason  error // why no jobs arrive, as last passed to onStall
}

// fetch makes one pull request for up to batch jobs, and calls deliver for each. After a temporary failure, it waits
// and returns nil, so the caller can simply call it again. If jobs stop flowing (a stall), it tells the application
// why.
//
// It returns an error only for a permanent failure. JetStream doesn't report those, so fetch asks after each problem:
// checkExists finds out whether the queue has been deleted, and checkPermanentFailure also whether the user has lost
// access.
func (f *fetcher) fetch(ctx context.Context, batch int, deliver func(*Job)) error {
	q := f.queue
	if err := q.checkMayWork(ctx); err != nil {
		return err
	}

	// If the Conn is disconnected, just wait for its status to change.
	state := q.room.conn.state()
	switch state.status {
	case Connected:
	case Closed, Revoked:
		return q.errConnectionEnded(state.status)
	default:
		select {
		case <-state.changed:
		case <-ctx.Done():
		}
		return nil
	}

	// Take no jobs while the application says that it isn't ready.
	began := time.Now()
	if f.checkReady != nil {
		if err := f.checkReady(ctx); err != nil {
			if ctx.Err() == nil {
				f.reportStall(err)
			}
			f.backOff(ctx, began, state.changed)
			return q.checkExists(ctx) // no pull is made that would notice a deleted queue
		}
	}

	err := q.pull(ctx, state.changed, batch, func(job *Job) {
		f.recordSuccess()
		deliver(job)
	})

	switch {
	case ctx.Err() != nil:
		return nil
	case err == nil:
		f.recordSuccess()
		return nil
	case errors.Is(err, errPullInterrupted): // the connection changed, so try again soon
		pace.Sleep(ctx, minRetryDelay)
		return q.checkPermanentFailure(ctx)
	}

	// The request has failed. Report that if it keeps happening, back off, and check whether the cause is permanent.
	if f.failures > 0 && time.Since(f.failingSince) >= stallAfter {
		f.reportStall(bus.E(bus.Unavailable, "queue %s isn't delivering jobs: %w", q.name, err))
	}
	f.backOff(ctx, began, state.changed)

	// The server has rejected the request's size or duration, so access isn't the problem. checkExists also reloads the
	// queue's limits for the next request.
	if errors.As(err, new(pullLimitError)) {
		return q.checkExists(ctx)
	}
	return q.checkPermanentFailure(ctx)
}

// backOff counts a failed attempt and waits until the next one is due, or until the connection's status changes. The
// time since began, the start of the failed attempt, counts towards the delay.
func (f *fetcher) backOff(ctx context.Context, began time.Time, statusChanged <-chan struct{}) {
	if f.failures == 0 {
		f.failingSince = began
	}
	wait := min(backoffAfter(f.failures), maxPullDelay) - time.Since(began)
	f.failures++

	select {
	case <-time.After(max(wait, minRetryDelay)):
	case <-statusChanged:
	case <-ctx.Done():
	}
}

// recordSuccess resets the backoff, and reports the end of a stall.
func (f *fetcher) recordSuccess() {
	f.failures = 0
	if f.stallReason != nil {
		f.reportStall(nil)
	}
}

// reportStall records why no jobs arrive, or nil if they do again. It calls onStall if the reason has changed.
func (f *fetcher) reportStall(why error) {
	isNew := fmt.Sprint(why) != fmt.Sprint(f.stallReason)
	f.stallReason = why
	if isNew && f.onStall != nil {
		f.onStall(why)
	}
}

// pull sends one JetStream pull request for up to jobsWanted jobs, and calls deliver for each. The result says why the
// request ended:
//
//   - nil: all the jobs arrived, or the request expired normally.
//   - errPullInterrupted: the connection is unusable, or its status changed (statusChanged was closed).
//   - errPullUnanswered: the server gave no final answer. That includes a request that couldn't be sent, and a canceled
//     ctx.
//   - Any other error: the server rejected the request.
func (q *Queue) pull(ctx context.Context, statusChanged <-chan struct{}, jobsWanted int, deliver func(*Job)) error {
	settings := q.cachedSettings()

	// Stay within the queue's limits, where 0 means none.
	jobsWanted = min(jobsWanted, cmp.Or(settings.maxBatch, jobsWanted))
	expiry := min(pullExpiry, cmp.Or(settings.maxExpiry, pullExpiry))

	// Each request has its own subscription, so that the server drops an abandoned request instead of wasting a
	// delivery on it.
	nc := q.room.conn.liveConn().nc
	arrived := make(chan *nats.Msg, jobsWanted+1) // room for the jobs and a status message
	sub, err := nc.ChanSubscribe(nc.NewInbox(), arrived)
	if err != nil {
		return errPullInterrupted
	}

	p := &pullRequest{
		queue: q, deliver: deliver, jobsWanted: jobsWanted, began: time.Now(), timeout: expiry + pullGrace,
		endReason: errPullUnanswered,
	}

	// Send the request, and handle replies until it ends.
	request := fmt.Appendf(nil, `{"batch":%d,"expires":%d}`, jobsWanted, expiry)
	sendErr := nc.PublishRequest(protocol.JetStreamPrefix(q.room.conn.key)+".CONSUMER.MSG.NEXT."+q.subject(), sub.Subject, request)
	lostTimer := time.After(p.timeout) // fires if neither the jobs nor a status arrive
	for keepWaiting := sendErr == nil; keepWaiting; {
		select {
		case m := <-arrived:
			keepWaiting = p.receive(m)
		case <-statusChanged:
			p.endReason = errPullInterrupted
			keepWaiting = false
		case <-lostTimer:
			keepWaiting = false
		case <-ctx.Done():
			drainPull(ctx, nc, sub) // withdraws the request, and waits for jobs that are on their way
			keepWaiting = false
		}
	}

	// Handle any jobs that have already arrived.
	_ = sub.Unsubscribe() // fails only if the connection is closed or the subscription is drained
	for p.jobsWanted > 0 && len(arrived) > 0 {
		p.receive(<-arrived)
	}

	if p.jobsWanted == 0 {
		return nil
	}
	if p.endReason == nil { // the request expired; don't send the next one too soon
		pace.Sleep(ctx, minPullInterval-time.Since(p.began))
	}
	return p.endReason
}

// pullRequest tracks the replies to one JetStream pull request.
type pullRequest struct {
	queue      *Queue
	deliver    func(*Job)
	jobsWanted int // how many more jobs may arrive
	began      time.Time
	timeout    time.Duration // the last reply should arrive within this time
	endReason  error         // why the request ended early; nil if it expired normally
}

// receive handles one reply, which is either a job or the server's final status.
func (p *pullRequest) receive(m *nats.Msg) (wantsMore bool) {
	// notBefore is the earliest time at which the server can have sent the job, and so have started its ack timer.
	notBefore := time.Now()
	if elapsedIncludingSuspend(p.began) > p.timeout { // this process was paused, so the job may have been sent much earlier
		notBefore = p.began
	}

	job := p.queue.newJob(m, notBefore)
	if job == nil {
		p.endReason = parsePullStatus(m.Header)
		return false
	}
	p.deliver(job)
	p.jobsWanted--
	return p.jobsWanted > 0
}

// drainPull withdraws a pull request, and waits for the jobs that the server has already sent, because each of them has
// used up a delivery.
func drainPull(ctx context.Context, nc *nats.Conn, sub *nats.Subscription) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pullDrainTimeout)
	defer cancel()
	if sub.Drain() == nil {
		_ = nc.FlushWithContext(ctx) // if this fails, the jobs return to the queue after the ack wait
	}
}

// parsePullStatus returns the error for a status message that ends a pull request, or nil if the request has simply
// expired.
func parsePullStatus(h nats.Header) error {
	switch status, description := h.Get("Status"), h.Get("Description"); {
	case status == "408": // Request Timeout
		return nil
	case strings.HasPrefix(description, "Exceeded"):
		return pullLimitError(description)
	case description == "":
		return errPullUnanswered
	default:
		return errors.New("the server says: " + description)
	}
}

// errConnectionEnded returns the error for the status Closed or Revoked.
func (q *Queue) errConnectionEnded(status Status) error {
	if status == Revoked {
		return errRevoked(q.room.conn.key)
	}
	return bus.E(bus.Unavailable, "the connection is closed")
}

// checkPermanentFailure checks whether a pull or an ack went unanswered for a permanent reason: the queue is gone, or the user may
// not write in the room. It returns that error, or nil. The JetStream protocol itself does not report these causes.
func (q *Queue) checkPermanentFailure(ctx context.Context) error {
	if err := q.checkMayWork(ctx); err != nil {
		return err
	}
	notify(q.room.conn.refreshRoomsSignal)
	return q.checkExists(ctx)
}

// checkExists returns an error if the servers say that the queue doesn't exist. That is bus.Forbidden if the real cause
// is that the user lost access, and bus.NotFound otherwise. It returns nil if the servers don't answer quickly.
func (q *Queue) checkExists(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if _, err := q.consumerInfo(ctx); bus.CodeOf(err) == bus.NotFound {
		return cmp.Or(q.checkRole(ctx), err)
	}
	return nil
}

// checkMayWork returns a bus.Forbidden error if the user may not write in the room, and so may not take jobs. It asks
// the API only if the cached room list does not show write permission.
func (q *Queue) checkMayWork(ctx context.Context) error {
	c := q.room.conn
	c.mu.Lock()
	isWriter := slices.ContainsFunc(c.rooms, q.allowsWork)
	c.mu.Unlock()

	if isWriter || c.Status() != Connected { // without a connection, leave the check for later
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
		return bus.E(bus.Forbidden, "only writers of room %s take the jobs of its queues, and only if they have all its topics", q.room.id).
			WithHint("unibusctl room show %s", q.room.id)
	}
	return nil
}

// allowsWork reports whether the membership g lets the user take the queue's jobs, which requires write access to all
// topics of its room.
func (q *Queue) allowsWork(g bus.RoomGrant) bool {
	return g.Room == q.room.id && g.Role.MayPublish() && g.Topics == nil
}
