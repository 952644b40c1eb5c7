package cluster

import (
	"os"
	"testing"

	"unibus.internal/test/tier"
)

// Full is true if tests run at full size, as in make verify, make test-full, make soak and make bench. It does not
// decide which tests run: see package tier.
var Full = os.Getenv("UNIBUS_FULL") != ""

// isLight is true if clusters save CPU time by keeping their stores in memory and giving each nats-server one CPU.
var isLight = !Full || os.Getenv(tier.LightEnv) != ""

// RequireFull skips a subtest unless tests run at full size.
func RequireFull(t testing.TB) {
	t.Helper()
	if !Full {
		t.Skip(tier.SkipPrefix + "soak; UNIBUS_FULL=1 runs it too")
	}
}
