package client

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file waits for the acks of messages that went over a publish stream. Nearly all arrive in order and say "stored".
// So one goroutine for each Room waits for them, and a message gets its own only if it needs another attempt or is overdue.
// A result that overtakes an earlier message's waits for at most streamSilenceTimeout.

// firstAttempt is a message to a durable room that has been sent once.
type firstAttempt struct {
	ctx     context.Context
	message *nats.Msg
	ack     *pendingAck
	future  *PublishFuture
}

// collectAcks completes the messages in Room.streamed, in order. Only one call may run at a time.
func (r *Room) collectAcks() {
	for {
		r.mu.Lock()
		sent := r.streamed
		r.streamed = nil
		r.collecting = len(sent) > 0
		r.mu.Unlock()
		if len(sent) == 0 {
			return
		}
		for i, first := range sent {
			sent[i] = firstAttempt{} // frees the payload
			if ack, stored := first.ack.awaitStored(first.ctx, r.conn); stored {
				r.noteStored(first.future, first.ack, ack)
				r.finishSent(first.future, ack.Seq, nil)
			} else {
				r.conn.startOrRun(func() { r.confirm(first) })
			}
		}
	}
}

// awaitStored returns the ack of a message on a publish stream, if it arrives within streamSilenceTimeout of the message and says
// that it is stored. It leaves any other result to await.
func (a *pendingAck) awaitStored(ctx context.Context, c *Conn) (ack bus.Recorded, stored bool) {
	var result ackResult
	select { // much cheaper than a select that can block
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
		a.result <- result // never blocks: a stream delivers one result for each message
		return ack, false
	}
	return result.ack, true
}
