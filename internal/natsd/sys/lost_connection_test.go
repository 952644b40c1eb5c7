package sys

import (
	"errors"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// A write during a reconnect names its cause, and no buffer. This fails if nats.go rewords its error.
func TestLostConnectionIsNoFullBuffer(t *testing.T) {
	err := bus.E(bus.Unavailable, "read: %w", nats.ErrReconnectBufExceeded)
	if err.Msg != "read: the connection to nats-server is lost" || !errors.Is(err, nats.ErrReconnectBufExceeded) {
		t.Error(err)
	}
}
