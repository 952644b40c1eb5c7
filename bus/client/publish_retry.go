package client

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/wire/protocol"
)

// retryUntilStored waits for the acknowledgement of attempt, and resends m until it is stored or rejected for good, or
// ctx is canceled. It returns the sequence number of the stored message.
func (r *Room) retryUntilStored(ctx context.Context, m *nats.Msg, attempt *pendingAck, future *PublishFuture) (uint64, error) {
	now := time.Now()
	retry := publishRetry{room: r, message: m, future: future, backoff: newRetryBackoff(), firstSentAt: now, graceStartedAt: now}

	for {
		ack, err := retry.awaitAck(ctx, attempt)
		if err == nil && ack.Seq > 0 {
			r.recordStored(future, attempt, ack)
			return ack.Seq, nil
		}

		// The message was rejected, or no ack arrived. Give up unless the failure may be temporary.
		if err == nil {
			err = retry.handleRejection(ctx, ack)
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

// publishRetry is the state of the attempts to store one message in a durable room. An error from any of its methods,
// except awaitAck, is the final result of the publish.
type publishRetry struct {
	room    *Room
	message *nats.Msg
	future  *PublishFuture
	backoff pace.Backoff

	firstSentAt    time.Time
	graceStartedAt time.Time // the start of permissionGracePeriod
	maybeStored    bool      // an attempt or a copy got no ack
	roomFullCount  int       // the attempts that failed with ErrRoomFull
	failure        error     // why the last attempt failed
}

// awaitAck waits for the acknowledgement of attempt, and sends extra copies of the message while it is overdue. It also
// records whether the message may have been stored without our knowing.
func (p *publishRetry) awaitAck(ctx context.Context, attempt *pendingAck) (protocol.Recorded, error) {
	resends := resender{room: p.room, message: p.message, number: p.future.number, attempt: attempt} // sends the extra copies
	ack, err := attempt.await(ctx, p.room.conn, &resends)
	hasCopies := resends.stop()

	isUnanswered := err != nil && !errors.Is(err, errDenied)
	if hasCopies || isUnanswered {
		p.maybeStored = true
	}
	return ack, err
}

// handleRejection handles a negative ack, in which a node says why it didn't store the message. It returns the
// publish's final error, or nil if another attempt may succeed. p.maybeStored says that an earlier attempt went
// unanswered, and so may have stored the message.
func (p *publishRetry) handleRejection(ctx context.Context, ack protocol.Recorded) error {
	// Forbidden is final only after a grace period, in which the nodes may still learn of a new permission.
	isForbidden := ack.Code == bus.Forbidden && time.Since(p.graceStartedAt) > permissionGracePeriod
	if isForbidden || ack.Code == bus.Invalid {
		return p.rejectionError(ack)
	}

	// Anything but a conflict is temporary.
	if ack.Code != bus.Conflict {
		p.recordFailure(ctx, bus.E(bus.Unavailable, "%s", ack.Detail))
		return nil
	}

	// A conflict has three possible causes. The first is that a conditional publish has failed, because the topic has
	// had another message since the one that the sender expected.
	if conditionErr := p.room.topicChangedError(ack, p.future.topic); p.future.conditional && conditionErr != nil {
		// Could that other message be our own earlier attempt? Normally not, because the room would have recognized the
		// ID and reported a duplicate. But it remembers IDs only for DuplicateWindow. After half of that, to be on the
		// safe side, report that the outcome is unknown.
		if p.maybeStored && time.Since(p.firstSentAt) > bus.DuplicateWindow/2 {
			return p.future.errUnconfirmed(ctx.Err()) // ctx.Err() may be nil
		}
		return conditionErr
	}

	// A message that can never fit isn't ErrRoomFull, because callers wait for space after that error.
	if ack.TooLarge && !p.maybeStored {
		return p.rejectionError(ack)
	}

	// The last cause is that the room is full for this sender. Each node tracks the sender's share separately, so
	// another node may accept the message. Retry quickly, a limited number of times. After that, keep trying only if
	// the message may already be stored.
	roomFullErr := p.rejectionError(ack)
	roomFullErr.Err = ErrRoomFull
	p.roomFullCount++
	if p.roomFullCount < maxRoomFullRetries {
		p.backoff.Delay = minRetryDelay / 2 // keep the delay short, instead of letting it double
	} else if !p.maybeStored {
		return roomFullErr
	}
	p.recordFailure(ctx, roomFullErr)
	return nil
}

func (p *publishRetry) rejectionError(ack protocol.Recorded) *bus.Error {
	return bus.E(ack.Code, "room %s refuses the message: %s", p.room.id, ack.Detail)
}

// handleMissingAck handles an attempt that has ended with err instead of an ack. It returns a bus.Forbidden error if
// the user may not publish the message, and otherwise nil, so that the message is retried.
func (p *publishRetry) handleMissingAck(ctx context.Context, err error) error {
	p.recordFailure(ctx, err)
	if !errors.Is(err, errDenied) && !errors.Is(err, errAckTimeout) {
		return nil
	}

	// A denial or a timeout may mean that the user lacks permission for the room or for the topic.
	c := p.room.conn
	if forbidden := c.checkWriteDenied(p.room.id, p.graceStartedAt, err); forbidden != nil {
		return forbidden
	}
	return c.checkDeniedTopic(p.room.id, p.message)
}

// recordFailure records why an attempt has failed. The future gets the cause too, for a caller whose Wait times out
// before the publish ends.
func (p *publishRetry) recordFailure(ctx context.Context, cause error) {
	p.failure = cause
	if !errors.Is(cause, ctx.Err()) { // the cancellation of ctx doesn't explain why the attempts have failed
		p.future.lastErr.Store(&cause)
	}
}

// pause waits before the next attempt: for the backoff delay, and then for as long as the user is suspended.
func (p *publishRetry) pause(ctx context.Context, failed *pendingAck) {
	c := p.room.conn
	// Skip the delay after an ack timeout, which has waited long enough. Also skip it after an attempt over a publish
	// stream (a direct connection to a node), because NATS may still work.
	if !errors.Is(p.failure, errAckTimeout) && failed.stream == nil {
		select {
		case <-ctx.Done():
		case <-c.openCtx.Done():
		case <-time.After(pace.Jitter(p.backoff.Next())):
		}
	}

	if c.Status() == Suspended {
		if err := c.retryWhileDisconnected(ctx, func() error { return nil }); err != nil { // waits until the user is resumed
			p.future.lastErr.Store(&err)
		}
		p.graceStartedAt = time.Now() // the nodes may not know yet that the user is resumed
	}
}

// checkMayResend is called before each retry of a publish. It returns nil to go on, or else the final error. It gives
// up if the user is revoked, ctx is canceled or the Conn is closed. If ctx has a deadline, it also gives up once the
// room has been full maxRoomFullRetries times.
func (p *publishRetry) checkMayResend(ctx context.Context) error {
	c := p.room.conn
	if c.Status() == Revoked {
		return errRevoked(c.key)
	}

	// Retries on a full room get this far only if an earlier attempt may have stored the message, so giving up leaves
	// the outcome unknown. A caller who has set no deadline is prepared to wait until it is known.
	_, hasDeadline := ctx.Deadline()
	givesUpOnFullRoom := hasDeadline && p.roomFullCount >= maxRoomFullRetries

	// Go on while none of the three applies.
	if ctx.Err() == nil &&
		c.openCtx.Err() == nil && // the Conn is still open
		!givesUpOnFullRoom {
		return nil
	}

	// Give up. Report a full room only if the message is certainly not stored.
	if errors.Is(p.failure, ErrRoomFull) && !p.maybeStored {
		return p.failure
	}
	return p.future.errUnconfirmed(ctx.Err())
}

// resend makes the next attempt to send the message, always over NATS.
func (p *publishRetry) resend(ctx context.Context) (*pendingAck, error) {
	r := p.room
	if err := r.conn.lockForPublish(ctx); err != nil {
		return nil, p.future.errUnconfirmed(err)
	}
	defer r.conn.publishMu.RUnlock()

	// Update the order header, because earlier messages may have been stored or abandoned meanwhile.
	r.mu.Lock()
	p.message.Header.Set(protocol.OrderHeader, ordering.Header{Session: r.session, Number: p.future.number, Base: r.lowestUnacked()}.Encode())
	r.mu.Unlock()

	return r.conn.sendForAck(p.message), nil
}
