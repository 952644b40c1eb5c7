package history

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Keep is the former name of [EnsureUnlessLost].
//
// Deprecated: Use [EnsureUnlessLost].
func Keep(
	ctx context.Context, nc *nats.Conn, state access.State, room bus.RoomID, keep bus.Retention, hidden bus.Sequences,
	level stream.Level, recorded bool,
) error {
	return EnsureUnlessLost(ctx, nc, state, room, keep, hidden, level, recorded)
}

// Began is the former name of [InitialSequence].
//
// Deprecated: Use [InitialSequence].
func Began(ctx context.Context, nc *nats.Conn, room bus.RoomID) (uint64, error) {
	return InitialSequence(ctx, nc, room)
}

// Renew is the former name of [RecreateEmpty].
//
// Deprecated: Use [RecreateEmpty].
func Renew(ctx context.Context, nc *nats.Conn, room bus.Room, level stream.Level, now time.Time) error {
	return RecreateEmpty(ctx, nc, room, level, now)
}

// Oldest is the former name of [OldestSequence].
//
// Deprecated: Use [OldestSequence].
func Oldest(ctx context.Context, nc *nats.Conn, room bus.RoomID) uint64 {
	return OldestSequence(ctx, nc, room)
}

// First is the former name of [FirstMessage].
//
// Deprecated: Use [FirstMessage].
func First(ctx context.Context, nc *nats.Conn, room bus.RoomID) (first *stream.Message, err error) {
	return FirstMessage(ctx, nc, room)
}
