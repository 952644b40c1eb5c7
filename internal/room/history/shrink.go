package history

import (
	"context"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// reservationUnit is the unit in which the streams of archived rooms reserve space.
const reservationUnit = 64 << 10

// Shrink lowers the size limit of an archived room's stream to what it currently stores, which frees reserved space. It
// returns the resulting limit in bytes. The caller must ensure that nothing writes to the stream any more, and that all
// replicas hold the same messages: a replica that holds more would lose its oldest ones.
func Shrink(ctx context.Context, nc *nats.Conn, room bus.RoomID) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()

	s, err := findStream(ctx, nc, room)
	if err != nil {
		return 0, wrapStreamError(room, err)
	}

	config := s.CachedInfo().Config
	stored := int64(s.CachedInfo().State.Bytes)

	// Round up to a whole number of units, and at least one.
	newLimit := max(1, (stored+reservationUnit-1)/reservationUnit) * reservationUnit
	if config.MaxBytes <= newLimit {
		return config.MaxBytes, nil
	}

	config.MaxBytes = newLimit
	if _, err := stream.JetStream(nc).UpdateStream(ctx, config); err != nil {
		return 0, wrapStreamError(room, err)
	}
	return newLimit, nil
}
