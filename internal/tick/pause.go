package tick

import (
	"context"
	"time"
)

// Pause sleeps for d, for example before a retry. It returns ctx's error as soon as ctx is canceled.
func Pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
