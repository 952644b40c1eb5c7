package rescue

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// StreamWrites is the former name of [StreamWritable].
//
// Deprecated: Use [StreamWritable].
const StreamWrites = StreamWritable

// RestartFirst is the former name of [NodeToRestart].
//
// Deprecated: Use [NodeToRestart].
func RestartFirst(ctx context.Context, nc, system *nats.Conn, name string) (string, error) {
	return NodeToRestart(ctx, nc, system, name)
}

// Nothing is the former name of [EmptyCopy].
//
// Deprecated: Use [EmptyCopy].
func Nothing(name string, now time.Time) Copy {
	return EmptyCopy(name, now)
}

// RemakeStream is the former name of [RecreateStream].
//
// Deprecated: Use [RecreateStream].
func RemakeStream(ctx context.Context, nc *nats.Conn, name string, from Copy) (stream.Extent, error) {
	return RecreateStream(ctx, nc, name, from)
}

// Raised is the former name of [ReplicaResult].
//
// Deprecated: Use [ReplicaResult].
type Raised = ReplicaResult

// Kept is the former name of [Snapshot.UnpurgedRooms].
//
// Deprecated: Use [Snapshot.UnpurgedRooms].
func (s *Snapshot) Kept() []bus.Room {
	return s.UnpurgedRooms()
}

// KeptRooms is the former name of [UnpurgedRooms].
//
// Deprecated: Use [UnpurgedRooms].
func KeptRooms(ctx context.Context, nc *nats.Conn) ([]bus.Room, error) {
	return UnpurgedRooms(ctx, nc)
}

// Take is the former name of [TakeSnapshot].
//
// Deprecated: Use [TakeSnapshot].
func Take(ctx context.Context, v *lease.View) (*Snapshot, error) {
	return TakeSnapshot(ctx, v)
}
