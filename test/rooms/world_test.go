// Package rooms tests the messages and files of rooms: who receives them, what the
// servers store, and what encryption hides.
package rooms

import (
	"context"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// world is a team.World with the helpers of this package.
type world struct{ *team.World }

func newWorld(t testing.TB, o cluster.Options) *world {
	t.Helper()
	return &world{team.Start(t, o)}
}

// jsonObject is a JSON object.
type jsonObject = map[string]any

// timeoutContext returns a context for one call that must not hang. Without a deadline the client
// tries for ever, and the test would not show which call hung.
func timeoutContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	context.AfterFunc(ctx, cancel)
	return ctx
}
