// Package longwork cancels a long-running operation when it stops making progress, and reports how far the operation
// has got. The time limit and the progress reporting are both carried in the operation's context.
package longwork

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ErrStalled is the cancellation cause of a context whose work has stopped making progress.
var ErrStalled = errors.New("it has stopped advancing")

type limitKey struct{}

// limit cancels a context if its timer isn't restarted in time.
type limit struct {
	outer *limit // the limit of the parent context; may be nil

	mu      sync.Mutex
	timeout time.Duration
	timer   *time.Timer
}

// WithLimit returns a context that is canceled with ErrStalled if timeout passes without a call to [Advance].
func WithLimit(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	l := &limit{outer: limitOf(parent), timeout: timeout, timer: time.AfterFunc(timeout, func() { cancel(ErrStalled) })}
	return context.WithValue(ctx, limitKey{}, l), func() {
		l.timer.Stop()
		cancel(nil)
	}
}

func limitOf(ctx context.Context) *limit {
	l, _ := ctx.Value(limitKey{}).(*limit)
	return l
}

// HasStalled reports whether ctx was canceled because its work stopped making progress.
func HasStalled(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrStalled) }

// Advance records progress, which restarts the timers of all limits on ctx.
func Advance(ctx context.Context) { restartLimits(ctx, 0) }

// Allow extends the limits on ctx by extra, until done is called. It is for a step whose progress can't be observed, so
// extra should depend on the step's size.
func Allow(ctx context.Context, extra time.Duration) (done func()) {
	restartLimits(ctx, extra)
	return func() { restartLimits(ctx, -extra) }
}

// restartLimits restarts the timers of all time limits on ctx, including those of its parents. A limit cancels its
// context unless it is restarted in time. change is first added to each timeout, and may be 0 or negative.
func restartLimits(ctx context.Context, change time.Duration) {
	for l := limitOf(ctx); l != nil; l = l.outer {
		l.mu.Lock()
		l.timeout += change
		l.timer.Reset(l.timeout)
		l.mu.Unlock()
	}
}
