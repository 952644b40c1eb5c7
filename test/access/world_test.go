// Package access tests who may connect and with which rights. Each change of access
// must take effect on every node, also while processes, machines and networks fail.
package access

import (
	"os"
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

// durationFromEnv returns the duration of a long test from an environment variable, or the default.
func durationFromEnv(t *testing.T, variable string, usual time.Duration) time.Duration {
	t.Helper()
	s := os.Getenv(variable)
	if s == "" {
		return usual
	}
	length, err := time.ParseDuration(s)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return length
}
