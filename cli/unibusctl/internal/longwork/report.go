package longwork

import (
	"context"
	"fmt"
	"sync"
	"time"

	"unibus.internal/internal/wording"
)

const (
	// Progress lines become less frequent as the work continues, so that hours of work don't fill a log.
	minLineInterval = 10 * time.Second
	maxLineInterval = time.Minute
	// reportEveryBytes keeps a Counter from reading the clock for every small message.
	reportEveryBytes = 32 << 10
)

type logKey struct{}

type lineLog struct {
	logf    func(format string, args ...any)
	beganAt time.Time

	mu    sync.Mutex
	dueAt time.Time
}

// WithLog returns a context in which [Report] periodically logs progress to logf. Work that finishes quickly logs
// nothing.
func WithLog(parent context.Context, logf func(format string, args ...any)) context.Context {
	now := time.Now()
	return context.WithValue(parent, logKey{}, &lineLog{logf: logf, beganAt: now, dueAt: now.Add(minLineInterval)})
}

// Report records progress like [Advance]. If ctx comes from [WithLog] and a progress line is due, it also logs the
// result of describe.
func Report(ctx context.Context, describe func() string) {
	Advance(ctx)
	l, hasLog := ctx.Value(logKey{}).(*lineLog)
	if !hasLog {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); !now.Before(l.dueAt) {
		// The next line is due after a tenth of the elapsed time, within the limits.
		l.dueAt = now.Add(min(max(now.Sub(l.beganAt)/10, minLineInterval), maxLineInterval))
		l.logf("%s", describe())
	}
}

// Counter counts the bytes of one transfer, and reports them as progress. It is not safe for concurrent use.
type Counter struct {
	What  string // the start of its progress lines, such as "stream ORDERS: sent"
	Total int64  // 0 if it is unknown

	done, reported int64
}

// Add counts more bytes, and calls [Report] once enough have accumulated.
func (c *Counter) Add(ctx context.Context, bytes int64) {
	if c.done += bytes; c.done-c.reported >= reportEveryBytes {
		c.reported = c.done
		Report(ctx, c.describe)
	}
}

func (c *Counter) describe() string {
	if c.Total < c.done {
		return c.What + " " + wording.FormatSize(c.done)
	}
	return fmt.Sprintf("%s %s of %s", c.What, wording.FormatSize(c.done), wording.FormatSize(c.Total))
}
