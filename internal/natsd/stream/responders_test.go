package stream

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/nats-io/nats.go"
)

func TestRetryWithoutResponders(t *testing.T) {
	tests := []struct {
		name      string
		failure   error
		failures  int
		cancelled bool
		wantCalls int
		wantErr   error
	}{
		{name: "a replica responds at once", wantCalls: 1},
		{name: "the subscription arrives late", failure: nats.ErrNoResponders, failures: 3, wantCalls: 4},
		{name: "no replica is left", failure: nats.ErrNoResponders, failures: 1000, wantCalls: responderAttempts, wantErr: nats.ErrNoResponders},
		{name: "another fault", failure: nats.ErrConnectionClosed, failures: 1, wantCalls: 1, wantErr: nats.ErrConnectionClosed},
		{name: "the reader has left", failure: nats.ErrNoResponders, failures: 1, cancelled: true, wantCalls: 1, wantErr: nats.ErrNoResponders},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if tt.cancelled {
					cancel()
				}
				calls := 0
				err := RetryWithoutResponders(ctx, func() error {
					calls++
					if calls <= tt.failures {
						return tt.failure
					}
					return nil
				})
				if !errors.Is(err, tt.wantErr) || calls != tt.wantCalls {
					t.Errorf("got %v after %d calls, want %v after %d", err, calls, tt.wantErr, tt.wantCalls)
				}
			})
		})
	}
}
