package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// retryUntilStored waits for the acknowledgement of attempt, and resends m until it is stored or refused, or ctx ends.
// It returns the sequence number of the stored message.
func (r *Room) retryUntilStored(ctx context.Context, m *nats.Msg, attempt *pendingAck, future *PublishFuture) (uint64, error) {
	now := time.Now()
	retry := publishRetry{room: r, message: m, future: future, backoff: newRetryBackoff(), firstSentAt: now, graceStartedAt: now}
	for {
		ack, err := retry.awaitAck(ctx, attempt)
		if err == nil && ack.Seq > 0 {
			r.noteStored(future, attempt, ack)
			return ack.Seq, nil
		}
		if err == nil {
			err = retry.handleRefusal(ctx, ack)
		} else {
			err = retry.handleMissingAck(ctx, err)
		}
		if err != nil {
			return 0, err
		}
		retry.pause(ctx, attempt)
		if err := retry.checkMayResend(ctx); err != nil {
			return 0, err
		}
		if attempt, err = retry.resend(ctx); err != nil {
			return 0, err
		}
	}
}

// publishRetry is the state of the attempts to store one message in a durable room. An error from any of its methods
// but awaitAck is the final result of the publish.
type publishRetry struct {
	room    *Room
	message *nats.Msg
	future  *PublishFuture
	backoff backoff

	firstSentAt    time.Time
	graceStartedAt time.Time // the start of permissionGracePeriod
	maybeStored    bool      // an attempt or a copy got no ack
	roomFullCount  int       // the attempts that failed with ErrRoomFull
	failure        error     // why the last attempt failed
}

// awaitAck waits for the acknowledgement of attempt, and sends copies while it is overdue.
func (p *publishRetry) awaitAck(ctx context.Context, attempt *pendingAck) (bus.Recorded, error) {
	repeats := resender{room: p.room, message: p.message, number: p.future.number, attempt: attempt}
	ack, err := attempt.await(ctx, p.room.conn, &repeats)
	hasCopies := repeats.stop()
	isUnanswered := err != nil && !errors.Is(err, errDenied)
	if hasCopies || isUnanswered {
		p.maybeStored = true
	}
	return ack, err
}

// handleRefusal handles an ack that says why the message was not stored. It returns nil if another attempt may succeed.
func (p *publishRetry) handleRefusal(ctx context.Context, ack bus.Recorded) error {
	isForbidden := ack.Code == bus.Forbidden && time.Since(p.graceStartedAt) > permissionGracePeriod
	if isForbidden || ack.Code == bus.Invalid {
		return p.refusalError(ack)
	}
	if ack.Code != bus.Conflict {
		p.noteFailure(ctx, bus.E(bus.Unavailable, "%s", ack.Detail))
		return nil
	}
	if changed := p.room.topicChangedError(ack, p.future.topic); p.future.conditional && changed != nil {
		// The room looks for the ID before it checks the condition, so no earlier attempt is stored, unless the
		// room has forgotten the ID.
		if p.maybeStored && time.Since(p.firstSentAt) > bus.DuplicateWindow/2 {
			return p.future.errUnconfirmed(ctx.Err())
		}
		return changed
	}
	full := p.refusalError(ack)
	full.Err = ErrRoomFull
	p.roomFullCount++
	if p.roomFullCount < maxRoomFullRetries {
		p.backoff.delay = minRetryDelay / 2 // the next attempt may reach a node that accepts it
	} else if !p.maybeStored {
		return full
	}
	p.noteFailure(ctx, full)
	return nil
}

func (p *publishRetry) refusalError(ack bus.Recorded) *bus.Error {
	return bus.E(ack.Code, "room %s refuses the message: %s", p.room.id, ack.Detail)
}

// handleMissingAck handles an attempt that has ended with err instead of an ack. It returns nil unless the user may not
// publish the message.
func (p *publishRetry) handleMissingAck(ctx context.Context, err error) error {
	p.noteFailure(ctx, err)
	isDenied := errors.Is(err, errDenied)
	if !isDenied && !errors.Is(err, errAckTimeout) {
		return nil
	}
	c := p.room.conn
	return cmp.Or(c.checkWriteDenied(p.room.id, p.graceStartedAt, isDenied), c.checkDeniedTopic(p.room.id, p.message))
}

// noteFailure records why an attempt has failed, also for a caller whose Wait ends before the publish does.
func (p *publishRetry) noteFailure(ctx context.Context, why error) {
	p.failure = why
	if !errors.Is(why, ctx.Err()) { // the end of ctx does not explain why the attempts have failed
		p.future.lastErr.Store(&why)
	}
}

// pause waits after a failed attempt, and for as long as the user is suspended.
func (p *publishRetry) pause(ctx context.Context, failed *pendingAck) {
	c := p.room.conn
	// Retry at once after an ack timeout, which has waited long enough, and after an attempt over
	// a publish stream, because NATS may still work.
	if !errors.Is(p.failure, errAckTimeout) && failed.stream == nil {
		select {
		case <-ctx.Done():
		case <-c.openCtx.Done():
		case <-time.After(jitter(p.backoff.next())):
		}
	}
	if c.Status() == Suspended {
		if err := c.retryWhileDisconnected(ctx, func() error { return nil }); err != nil {
			p.future.lastErr.Store(&err)
		}
		p.graceStartedAt = time.Now() // the nodes may not know yet that the user is resumed
	}
}

// checkMayResend returns an error if it is time to give up.
func (p *publishRetry) checkMayResend(ctx context.Context) error {
	c := p.room.conn
	if c.Status() == Revoked {
		return errRevoked(c.key)
	}
	_, hasDeadline := ctx.Deadline() // without a deadline, retry until the outcome is known
	isExhausted := hasDeadline && p.roomFullCount >= maxRoomFullRetries
	if ctx.Err() == nil && c.openCtx.Err() == nil && !isExhausted {
		return nil
	}
	if errors.Is(p.failure, ErrRoomFull) && !p.maybeStored {
		return p.failure
	}
	return p.future.errUnconfirmed(ctx.Err())
}

// resend makes the next attempt, always over NATS.
func (p *publishRetry) resend(ctx context.Context) (*pendingAck, error) {
	r := p.room
	if err := r.conn.lockForPublish(ctx); err != nil {
		return nil, p.future.errUnconfirmed(err)
	}
	defer r.conn.publishMu.RUnlock()
	r.mu.Lock() // earlier messages may have been given up meanwhile
	p.message.Header.Set(bus.OrderHeader, orderHeader{r.session, p.future.number, r.lowestUnacked()}.encode())
	r.mu.Unlock()
	return r.conn.sendForAck(p.message), nil
}
