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

// nextFlush returns a flush that covers everything that was sent on nc before the call. It joins the flush that is
// waiting to start, or creates one.
func (f *flusher) nextFlush(ctx context.Context, nc *nats.Conn) *pendingFlush {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.next == nil {
		f.next = &pendingFlush{done: make(chan struct{})}
		go f.ping(context.WithoutCancel(ctx), nc, f.next)
	}
	return f.next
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

// ping waits until the previous ping has finished, then flushes nc and stores the result in flush.
func (f *flusher) ping(ctx context.Context, nc *nats.Conn, flush *pendingFlush) {
	defer close(flush.done)
	f.pingMu.Lock()
	defer f.pingMu.Unlock()

	f.mu.Lock()
	f.next = nil // what is sent from here on needs another ping
	f.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, receiptTimeout)
	defer cancel()
	flush.err = nc.FlushWithContext(ctx)
}
