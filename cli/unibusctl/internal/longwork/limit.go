// Package longwork cancels a long-running operation when it stops making progress, and reports how far the operation
// has got. The time limit and the progress reporting are both carried in the operation's context.
package longwork

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ErrStalled is the cause of a context whose work has stopped advancing.
var ErrStalled = errors.New("it has stopped advancing")

type limitKey struct{}

type limit struct {
	outer *limit // may be nil

	mu       sync.Mutex
	patience time.Duration
	timer    *time.Timer
}

// WithLimit returns a context that ends once patience has passed without a call of [Advance].
func WithLimit(parent context.Context, patience time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	l := &limit{outer: limitOf(parent), patience: patience, timer: time.AfterFunc(patience, func() { cancel(ErrStalled) })}
	return context.WithValue(ctx, limitKey{}, l), func() {
		l.timer.Stop()
		cancel(nil)
	}
}

func limitOf(ctx context.Context) *limit {
	l, _ := ctx.Value(limitKey{}).(*limit)
	return l
}

// HasStalled reports whether a limit has ended ctx.
func HasStalled(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrStalled) }

// Advance lets all limits of ctx begin anew.
func Advance(ctx context.Context) { restartLimits(ctx, 0) }

// Allow lengthens the limits of ctx until done is called. It is for a step whose progress cannot be observed, so more should follow from
// the step's size.
func Allow(ctx context.Context, more time.Duration) (done func()) {
	restartLimits(ctx, more)
	return func() { restartLimits(ctx, -more) }
}

func restartLimits(ctx context.Context, change time.Duration) {
	for l := limitOf(ctx); l != nil; l = l.outer {
		l.mu.Lock()
		l.patience += change
		l.timer.Reset(l.patience)
		l.mu.Unlock()
	}
}
