package tier

import (
	"os"
	"strconv"
	"testing"
)

const (
	// SeedEnv is the environment variable with the seed of all tests. make soak draws a new one for each run.
	SeedEnv = "UNIBUS_SEED"
	// DefaultSeed is the seed of every other target, so that a result can be repeated.
	DefaultSeed = 1
)

// Seed returns the seed for a test's random choices, from SeedEnv or else DefaultSeed, and logs it.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := uint64(DefaultSeed)
	if text := os.Getenv(SeedEnv); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("%s: %v", SeedEnv, err)
		}
	}
	t.Logf("%s=%d", SeedEnv, seed)
	return seed
}
