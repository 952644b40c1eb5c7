package history

import (
	"context"
	"errors"
	"math"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
)

var errFound = errors.New("this is the first message")

// FirstMessage returns the oldest message that any node has of a durable room, or nil if there is
// none. The error is NotFound if the room has no stream, and otherwise Unavailable.
func FirstMessage(ctx context.Context, nc *nats.Conn, room bus.RoomID) (first *stream.Message, err error) {
	err = replica.ReadRange(ctx, nc, bus.RoomStream(room), 1, math.MaxUint64, func(m stream.Message) error {
		first = &m
		return errFound
	})
	if errors.Is(err, errFound) {
		err = nil
	}
	return first, err
}
