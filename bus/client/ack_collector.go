package client

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
)

// This file waits for the acks of messages that were sent over a publish stream (a direct connection to a node). Nearly
// all acks arrive in order and report success, so each Room has a single goroutine that waits for them. A message gets
// its own goroutine only if it is overdue or needs another attempt. An ack that overtakes that of an earlier message is
// delayed by at most streamSilenceTimeout.

// firstAttempt is a message to a durable room that has been sent once.
type firstAttempt struct {
	ctx     context.Context
	message *nats.Msg
	ack     *pendingAck
	future  *PublishFuture
}

// collectAcks waits, in order, for the acks of the messages that were sent over a publish stream (a direct connection
// to a node), and completes their futures. It returns when no message is left. Only one call may run at a time.
func (r *Room) collectAcks() {
	for {
		r.mu.Lock()
		attempts := r.sentOnStream
		r.sentOnStream = nil
		r.isCollectingAcks = len(attempts) > 0
		r.mu.Unlock()
		if len(attempts) == 0 {
			return
		}

		for i, attempt := range attempts {
			attempts[i] = firstAttempt{} // frees the payload
			if ack, stored := attempt.ack.awaitStored(attempt.ctx, r.conn); stored {
				r.recordStored(attempt.future, attempt.ack, ack)
				r.finishSent(attempt.future, ack.Seq, nil)
			} else {
				// The message was rejected or is overdue. Retry it in the background, so that it doesn't hold up the
				// others.
				r.conn.runInBackground(func() { r.awaitAndComplete(attempt) })
			}
		}
	}
}

// awaitStored is the fast path for a message sent over a publish stream (a direct connection to a node). It returns the
// ack and true if the message is reported as stored within streamSilenceTimeout of being sent. Otherwise it returns
// false, and the caller must call await to get the outcome.
func (a *pendingAck) awaitStored(ctx context.Context, c *Conn) (ack protocol.Recorded, stored bool) {
	var result ackResult

	// Check without blocking first, which is much cheaper if the ack has already arrived.
	select {
	case result = <-a.result:
	default:
		overdue := time.NewTimer(streamSilenceTimeout - time.Since(a.queuedAt))
		defer overdue.Stop()
		select {
		case result = <-a.result:
		case <-overdue.C:
			return ack, false
		case <-c.activeCtx.Done():
			return ack, false
		case <-ctx.Done():
			return ack, false
		}
	}

	if result.err != nil || result.ack.Seq == 0 {
		// Put the result back for await. This never blocks, because a stream delivers one result for each message.
		a.result <- result
		return ack, false
	}
	return result.ack, true
}
