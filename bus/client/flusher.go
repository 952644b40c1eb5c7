package client

import (
	"context"
	"sync"

	"github.com/nats-io/nats.go"
)

// flusher waits until a server has received all messages sent so far. Concurrent callers share one
// ping.
type flusher struct {
	pingMu sync.Mutex // held while a ping is in flight

	mu   sync.Mutex
	next *pendingFlush // the flush that waits for pingMu; may be nil
}

type pendingFlush struct {
	done chan struct{}
	err  error
}

// nextFlush returns a flush that covers everything that was sent before the call.
func (r *flusher) nextFlush(ctx context.Context, nc *nats.Conn) *pendingFlush {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &pendingFlush{done: make(chan struct{})}
		go r.ping(context.WithoutCancel(ctx), nc, r.next)
	}
	return r.next
}

// wait returns nil when the server has answered the ping.
func (f *pendingFlush) wait(ctx context.Context) error {
	select {
	case <-f.done:
		return f.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *flusher) ping(ctx context.Context, nc *nats.Conn, mine *pendingFlush) {
	defer close(mine.done)
	r.pingMu.Lock()
	defer r.pingMu.Unlock()
	r.mu.Lock()
	r.next = nil // what is sent from here on needs another ping
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, receiptTimeout)
	defer cancel()
	mine.err = nc.FlushWithContext(ctx)
}
