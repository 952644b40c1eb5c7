package client

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
)

// receiptBatch holds messages to a room that is not durable, which one goroutine confirms together. They share a
// connection, a flush and a context, but the server accepts or denies each topic separately. Room.mu guards it.
type receiptBatch struct {
	receipt  receipt
	ctxDone  <-chan struct{} // identifies the messages' context
	messages []sentMessage
}

type sentMessage struct {
	message *nats.Msg
	future  *PublishFuture
}

// sendNonDurable sends m to a room that doesn't store messages, and completes future in the background.
//
// Such a room sends no acks. A message counts as delivered once a NATS flush after it has succeeded. Publishing returns
// a receipt, which names that flush. Each receipt also holds a read lock until it is released, so that the Conn can't
// switch connections before the flush.
func (r *Room) sendNonDurable(ctx context.Context, m *nats.Msg, future *PublishFuture) {
	receipt, err := r.conn.publishNonDurable(ctx, m)
	if err != nil {
		r.finishUnsent(future, err)
		return
	}

	// Many messages share one flush, and so can share one waiting goroutine. Join the current batch if it has the same
	// receipt, and would be canceled at the same time (its context has the same Done channel).
	r.mu.Lock()
	if current := r.receipts; current != nil && current.receipt == receipt && current.ctxDone == ctx.Done() {
		current.messages = append(current.messages, sentMessage{m, future})
		r.mu.Unlock()
		receipt.release(r.conn) // the batch's own receipt keeps the lock
		return
	}

	// Otherwise start a new batch.
	batch := &receiptBatch{receipt, ctx.Done(), []sentMessage{{m, future}}}
	r.receipts = batch
	r.mu.Unlock()
	r.conn.runInBackground(func() { r.confirmBatch(ctx, batch) }) // runs it right here if the Conn is closed, so that the future still completes
}

// confirmBatch waits until the server has received the messages in b, and completes their futures. Messages that the
// server denied are retried in the background.
func (r *Room) confirmBatch(ctx context.Context, b *receiptBatch) {
	// The receipt stands for the flush that follows the messages. Its result says which subjects the server denied.
	confirmed := b.receipt.wait(ctx, r.conn, r.id)

	// Stop further messages from joining the batch.
	r.mu.Lock()
	if r.receipts == b {
		r.receipts = nil
	}
	r.mu.Unlock()

	var denied []sentMessage
	finished := b.messages[:0]
	for _, m := range b.messages {
		if errors.Is(confirmed.resultOf(m.message.Subject), errDenied) {
			denied = append(denied, m)
		} else {
			finished = append(finished, m)
		}
	}

	r.releaseWindow(len(finished)) // free one slot of the send window for each message
	for _, m := range finished {
		m.future.complete(0, confirmed.err) // no sequence number, because the room stores nothing
	}

	for _, m := range denied {
		r.conn.runInBackground(func() { r.finishUnsent(m.future, r.conn.retryDenied(ctx, r.id, m.message)) })
	}
}
