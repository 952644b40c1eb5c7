package roomkeys

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Forget is the former name of [PruneKeys].
//
// Deprecated: Use [PruneKeys].
func Forget(ctx context.Context, store *change.Store, room bus.Room, oldest func(context.Context) (Oldest, error)) (int, error) {
	return PruneKeys(ctx, store, room, oldest)
}

// Oldest is the former name of [OldestContent].
//
// Deprecated: Use [OldestContent].
type Oldest = OldestContent
