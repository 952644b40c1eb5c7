package longwork

import (
	"context"
	"fmt"
	"sync"
	"time"

	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// Lines come less often as the work goes on, so that hours of it fill no log.
	minLineInterval = 10 * time.Second
	maxLineInterval = time.Minute
	// countBytes keeps a Counter from reading the clock for each small message.
	countBytes = 32 << 10
)

type logKey struct{}

type lineLog struct {
	logf    func(format string, args ...any)
	beganAt time.Time

	mu    sync.Mutex
	dueAt time.Time
}

// WithLog returns a context whose work tells logf from time to time how far it is. Short work tells nothing.
func WithLog(parent context.Context, logf func(format string, args ...any)) context.Context {
	now := time.Now()
	return context.WithValue(parent, logKey{}, &lineLog{logf: logf, beganAt: now, dueAt: now.Add(minLineInterval)})
}

// Report is [Advance], and logs the line of describe if one is due.
func Report(ctx context.Context, describe func() string) {
	Advance(ctx)
	l, hasLog := ctx.Value(logKey{}).(*lineLog)
	if !hasLog {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); !now.Before(l.dueAt) {
		l.dueAt = now.Add(min(max(now.Sub(l.beganAt)/10, minLineInterval), maxLineInterval))
		l.logf("%s", describe())
	}
}

// Counter reports the bytes of one transfer. It is not safe for concurrent use.
type Counter struct {
	What  string // the beginning of its lines, such as "stream ORDERS: sent"
	Total int64  // 0 if it is unknown

	done, reported int64
}

// Add counts more bytes.
func (c *Counter) Add(ctx context.Context, bytes int64) {
	if c.done += bytes; c.done-c.reported >= countBytes {
		c.reported = c.done
		Report(ctx, c.describe)
	}
}

func (c *Counter) describe() string {
	if c.Total < c.done {
		return c.What + " " + term.FormatSize(c.done)
	}
	return fmt.Sprintf("%s %s of %s", c.What, term.FormatSize(c.done), term.FormatSize(c.Total))
}
