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
)

const (
	// pullExpiry is how long one pull request for jobs stays open. If the server has not reported the expiry pullGrace
	// later, the request is considered lost. There is no other way to notice a request that was lost in a failover.
	pullExpiry = 4 * time.Second
	pullGrace  = time.Second
	// minPullInterval paces the requests to a queue that lets them expire at once.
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

// pullRefusal is the description of a status with which the server refuses a request because of the queue's limits.
type pullRefusal string

func (r pullRefusal) Error() string {
	if strings.Contains(string(r), "MaxWaiting") {
		return "as many workers are idle as its max_waiting allows"
	}
	return "the server says: " + string(r)
}

// fetcher requests the jobs of one worker, and backs off while that fails.
type fetcher struct {
	queue      *Queue
	checkReady func(context.Context) error // may be nil
	onStall    func(error)                 // may be nil

	failures     int // in a row
	failingSince time.Time
	stall        error // as last reported
}

// fetch makes one pull request for up to batch jobs, and calls deliver for each. It returns an error only for a
// permanent failure.
func (f *fetcher) fetch(ctx context.Context, batch int, deliver func(*Job)) error {
	q := f.queue
	if err := q.checkMayWork(ctx); err != nil {
		return err
	}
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
	began := time.Now()
	if f.checkReady != nil {
		if err := f.checkReady(ctx); err != nil {
			if ctx.Err() == nil {
				f.setStall(err)
			}
			f.backOff(ctx, began, state.changed)
			return q.checkExists(ctx)
		}
	}
	err := q.pull(ctx, state.changed, batch, func(job *Job) {
		f.recover()
		deliver(job)
	})
	switch {
	case ctx.Err() != nil:
		return nil
	case err == nil:
		f.recover()
		return nil
	case errors.Is(err, errPullInterrupted):
		sleep(ctx, minRetryDelay)
		return q.diagnose(ctx)
	}
	if f.failures > 0 && time.Since(f.failingSince) >= stallAfter {
		f.setStall(bus.E(bus.Unavailable, "queue %s isn't delivering jobs: %w", q.name, err))
	}
	f.backOff(ctx, began, state.changed)
	if errors.As(err, new(pullRefusal)) {
		return q.checkExists(ctx) // this also reads the queue's new limits
	}
	return q.diagnose(ctx)
}

// backOff counts a failed attempt that began at began, and waits for the time of the next one.
func (f *fetcher) backOff(ctx context.Context, began time.Time, reconnected <-chan struct{}) {
	if f.failures == 0 {
		f.failingSince = began
	}
	wait := min(backoffAfter(f.failures), maxPullDelay) - time.Since(began)
	f.failures++
	select {
	case <-time.After(max(wait, minRetryDelay)):
	case <-reconnected:
	case <-ctx.Done():
	}
}

func (f *fetcher) recover() {
	f.failures = 0
	if f.stall != nil {
		f.setStall(nil)
	}
}

func (f *fetcher) setStall(why error) {
	isNew := fmt.Sprint(why) != fmt.Sprint(f.stall)
	f.stall = why
	if isNew && f.onStall != nil {
		f.onStall(why)
	}
}

// pull sends one JetStream pull request for up to batch jobs, and calls deliver for each. It returns nil if the
// request ended normally, by filling the batch or expiring. Each request has its own subscription, so that the server
// drops an abandoned request instead of wasting a delivery on it.
func (q *Queue) pull(ctx context.Context, disconnected <-chan struct{}, batch int, deliver func(*Job)) error {
	settings := q.lastSettings()
	batch = min(batch, cmp.Or(settings.maxBatch, batch))
	expiry := min(pullExpiry, cmp.Or(settings.maxExpiry, pullExpiry))
	nc := q.room.conn.liveConn().nc
	arrived := make(chan *nats.Msg, batch+1)
	sub, err := nc.ChanSubscribe(nc.NewInbox(), arrived)
	if err != nil {
		return errPullInterrupted
	}
	began := time.Now()
	result := errPullUnanswered
	receive := func(m *nats.Msg) (more bool) {
		notBefore := time.Now()
		if elapsedSince(began) > expiry+pullGrace { // this process was paused
			notBefore = began
		}
		job := q.newJob(m, notBefore)
		if job == nil {
			result = parsePullStatus(m.Header)
			return false
		}
		deliver(job)
		batch--
		return batch > 0
	}
	request := fmt.Appendf(nil, `{"batch":%d,"expires":%d}`, batch, expiry)
	isOpen := nc.PublishRequest(bus.JetStreamPrefix(q.room.conn.key)+".CONSUMER.MSG.NEXT."+q.subject(), sub.Subject, request) == nil
	lost := time.After(expiry + pullGrace)
	for isOpen {
		select {
		case m := <-arrived:
			isOpen = receive(m)
		case <-disconnected:
			result = errPullInterrupted
			isOpen = false
		case <-lost:
			isOpen = false
		case <-ctx.Done():
			drainPull(ctx, nc, sub)
			isOpen = false
		}
	}
	_ = sub.Unsubscribe() // the connection may be closed
	for batch > 0 && len(arrived) > 0 {
		receive(<-arrived)
	}
	if batch == 0 {
		return nil
	}
	if result == nil {
		sleep(ctx, minPullInterval-time.Since(began))
	}
	return result
}

// drainPull withdraws a request, and waits for the jobs that the server has sent before. Each of them has used up a delivery.
func drainPull(ctx context.Context, nc *nats.Conn, sub *nats.Subscription) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pullDrainTimeout)
	defer cancel()
	if sub.Drain() == nil {
		_ = nc.FlushWithContext(ctx) // if this fails, the jobs return to the queue after the ack wait
	}
}

// parsePullStatus returns the error for a status that ends a pull request, or nil if the request has expired.
func parsePullStatus(h nats.Header) error {
	switch status, description := h.Get("Status"), h.Get("Description"); {
	case status == "408":
		return nil
	case strings.HasPrefix(description, "Exceeded"):
		return pullRefusal(description)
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

// diagnose checks whether a pull or an ack went unanswered for a permanent reason: the queue is gone, or the user may
// not write in the room. It returns that error, or nil. The JetStream protocol itself does not report these causes.
func (q *Queue) diagnose(ctx context.Context) error {
	if err := q.checkMayWork(ctx); err != nil {
		return err
	}
	notify(q.room.conn.refreshRoomsSignal)
	return q.checkExists(ctx)
}

// checkExists returns an error if the queue is certainly gone for this user.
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
		return bus.E(bus.Forbidden, "only writers of room %s take the jobs of its queues, and only if they have all its topics", q.room.id).
			WithHint("unibusctl room show %s", q.room.id)
	}
	return nil
}

func (q *Queue) allowsWork(g bus.RoomGrant) bool {
	return g.Room == q.room.id && g.Role.MayPublish() && g.Topics == nil
}
