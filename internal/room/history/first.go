package history

import (
	"context"
	"errors"
	"math"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

var errFound = errors.New("this is the first message")

// FirstMessage returns the oldest message of a durable room that any node stores, or nil if there is none. It returns a
// bus.NotFound error if the room has no stream, and a bus.Unavailable error for any other failure.
func FirstMessage(ctx context.Context, nc *nats.Conn, room bus.RoomID) (first *stream.Message, err error) {
	err = replica.ReadRange(ctx, nc, protocol.RoomStream(room), 1, math.MaxUint64, func(m stream.Message) error {
		first = &m
		return errFound // stops the read after the first message
	})
	if errors.Is(err, errFound) {
		err = nil
	}
	return first, err
}
