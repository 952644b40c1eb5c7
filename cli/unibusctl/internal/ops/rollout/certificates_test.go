package rollout

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// The timeout usually interrupts a check, which then fails for every node. The error must come from the one before.
func TestPollTimeoutKeepsTheLastCompleteReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unready := errors.New("n2 is not ready")
		err := pollUntilOK(t.Context(), 5*time.Second, func(ctx context.Context) error {
			select {
			case <-time.After(2 * time.Second):
				return unready
			case <-ctx.Done():
				return errors.New("no node responds")
			}
		})
		if !errors.Is(err, unready) {
			t.Errorf("got %v, want %v", err, unready)
		}
	})
}
