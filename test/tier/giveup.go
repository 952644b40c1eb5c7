package tier

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
)

const (
	// SecondTryEnv is the environment variable with which the runner in cmd/verify offers a second try.
	SecondTryEnv = "UNIBUS_SECOND_TRY"
	// GiveUpPrefix starts the message with which a test asks for a second try.
	GiveUpPrefix = "gave up: "
)

var (
	hasSecondTry = takeVariable(SecondTryEnv) != ""
	givenUp      sync.Map // the top-level tests in which GiveUp has been called
)

// takeVariable returns an environment variable and unsets it, so that tests that are started by a test don't see it.
func takeVariable(name string) string {
	value := os.Getenv(name)
	_ = os.Unsetenv(name) // it cannot fail on Unix
	return value
}

// GiveUp stops a test whose setup has failed, so that its result would say nothing about the code under test. Under
// `make verify`, `make test-full` and `make soak`, the test is skipped and gets one more try. Elsewhere it fails.
//
// Never use it where the cause could be lost or duplicated data, or wrongly granted access.
func GiveUp(t testing.TB, format string, args ...any) {
	t.Helper()
	if !hasSecondTry {
		t.Fatalf(format, args...)
	}

	name, _, _ := strings.Cut(t.Name(), "/")
	givenUp.Store(name, true)
	// Skipping can't hide a failure: if anything failed earlier, or fails in a goroutine or cleanup, the test still
	// fails.
	t.Skip(GiveUpPrefix + fmt.Sprintf(format, args...))
}

// NeedsLogs reports whether a test has failed, or it or one of its subtests has called GiveUp.
func NeedsLogs(t testing.TB) bool {
	name, _, _ := strings.Cut(t.Name(), "/")
	_, hasGivenUp := givenUp.Load(name)
	return hasGivenUp || t.Failed()
}
