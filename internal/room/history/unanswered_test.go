package history

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// TestResendIfUnanswered checks that a dropped request costs a second, and that a slow answer or a refusal still counts.
func TestResendIfUnanswered(t *testing.T) {
	const never = time.Hour
	for _, c := range []struct {
		name      string
		delays    []time.Duration // of the answer to each call; later calls get none
		refusal   error
		wantCall  int32
		wantErr   error
		wantAfter time.Duration
	}{
		{name: "answered", delays: []time.Duration{0}, wantCall: 1},
		{name: "refused", delays: []time.Duration{0}, refusal: jetstream.ErrStreamNotFound, wantCall: 1, wantErr: jetstream.ErrStreamNotFound},
		{name: "dropped once", delays: []time.Duration{never, 0}, wantCall: 2, wantAfter: time.Second},
		{name: "slow", delays: []time.Duration{3500 * time.Millisecond}, wantCall: 1, wantAfter: 3500 * time.Millisecond},
		{name: "always dropped", wantErr: context.DeadlineExceeded, wantAfter: 5 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				start := time.Now()
				var calls atomic.Int32

				call, err := resendIfUnanswered(ctx, func(ctx context.Context) (int32, error) {
					call := calls.Add(1)
					delay := never
					if int(call) <= len(c.delays) {
						delay = c.delays[call-1]
					}
					select {
					case <-time.After(delay):
						return call, c.refusal
					case <-ctx.Done():
						return 0, ctx.Err()
					}
				})

				if call != c.wantCall || !errors.Is(err, c.wantErr) {
					t.Errorf("got the answer to call %d and %v, want call %d and %v", call, err, c.wantCall, c.wantErr)
				}
				if took := time.Since(start); took != c.wantAfter {
					t.Errorf("took %s, want %s", took, c.wantAfter)
				}
			})
		})
	}
}
