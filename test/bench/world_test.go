// Package bench contains the benchmarks behind docs/reference/performance.md.
package bench

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// world is a team.World with the helpers of this package.
type world struct{ *team.World }

func newWorld(t testing.TB, o cluster.Options) *world {
	t.Helper()
	return &world{team.Start(t, o)}
}

// dict is a JSON object.
type dict = map[string]any
