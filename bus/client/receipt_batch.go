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

// sendNonDurable sends m to a room that is not durable, and completes future in the background.
func (r *Room) sendNonDurable(ctx context.Context, m *nats.Msg, future *PublishFuture) {
	receipt, err := r.conn.publishNonDurable(ctx, m)
	if err != nil {
		r.finishUnsent(future, err)
		return
	}

	// The receipt stands for the flush that will confirm m. Join the current batch if it waits for the same flush with
	// the same context. Otherwise start a new one.
	r.mu.Lock()
	if b := r.receipts; b != nil && b.receipt == receipt && b.ctxDone == ctx.Done() {
		b.messages = append(b.messages, sentMessage{m, future})
		r.mu.Unlock()
		receipt.release(r.conn) // the batch already holds this receipt, which keeps the Conn from switching connections
		return
	}

	b := &receiptBatch{receipt, ctx.Done(), []sentMessage{{m, future}}}
	r.receipts = b
	r.mu.Unlock()
	r.conn.startOrRun(func() { r.confirmBatch(ctx, b) })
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
		r.conn.startOrRun(func() { r.finishUnsent(m.future, r.conn.retryDenied(ctx, r.id, m.message)) })
	}
}
