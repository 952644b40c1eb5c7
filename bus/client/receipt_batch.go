package client

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go"
)

// receiptBatch holds messages to a room that is not durable, which one goroutine confirms together. They share a
// connection, a ping and a context, but the server accepts or refuses each topic by itself. Room.mu guards it.
type receiptBatch struct {
	receipt  receipt
	done     <-chan struct{} // of the context
	messages []sentMessage
}

type sentMessage struct {
	message *nats.Msg
	future  *PublishFuture
}

// sendPlain sends m to a room that is not durable, and completes future in the background.
func (r *Room) sendPlain(ctx context.Context, m *nats.Msg, future *PublishFuture) {
	sent, err := r.conn.publishNonDurable(ctx, m)
	if err != nil {
		r.finishUnsent(future, err)
		return
	}
	r.mu.Lock()
	if b := r.receipts; b != nil && b.receipt == sent && b.done == ctx.Done() {
		b.messages = append(b.messages, sentMessage{m, future})
		r.mu.Unlock()
		sent.release(r.conn) // the batch keeps the Conn from switching
		return
	}
	b := &receiptBatch{sent, ctx.Done(), []sentMessage{{m, future}}}
	r.receipts = b
	r.mu.Unlock()
	r.conn.startOrRun(func() { r.confirmBatch(ctx, b) })
}

// confirmBatch waits for the receipt of b and completes its messages.
func (r *Room) confirmBatch(ctx context.Context, b *receiptBatch) {
	confirmed := b.receipt.wait(ctx, r.conn, r.id)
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
	r.releaseWindow(len(finished)) // only messages to durable rooms take several slots
	for _, m := range finished {
		m.future.complete(0, confirmed.err)
	}
	for _, m := range denied {
		r.conn.startOrRun(func() { r.finishUnsent(m.future, r.conn.retryDenied(ctx, r.id, m.message)) })
	}
}
