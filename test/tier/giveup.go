package tier

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
)

const (
	// SecondTryEnv is the environment variable with which the runner of make verify and make soak offers a second try.
	SecondTryEnv = "UNIBUS_SECOND_TRY"
	// GiveUpPrefix begins the message by which a test asks for it.
	GiveUpPrefix = "gave up: "
)

var (
	hasSecondTry = takeVariable(SecondTryEnv) != ""
	givenUp      sync.Map // the names of the tests of which a part has called GiveUp
)

// takeVariable removes a variable from the environment, so that the tests which a test starts do not see it.
func takeVariable(name string) string {
	value := os.Getenv(name)
	_ = os.Unsetenv(name) // it cannot fail on Unix
	return value
}

// GiveUp ends a test whose set-up has failed, so that it shows nothing about its subject. make verify and make soak give it
// one more try; elsewhere it fails. Never use it where lost or repeated data, or wrongly given access, could be the cause.
func GiveUp(t testing.TB, format string, args ...any) {
	t.Helper()
	if !hasSecondTry {
		t.Fatalf(format, args...)
	}
	name, _, _ := strings.Cut(t.Name(), "/")
	givenUp.Store(name, true)
	// A skip hides no failure: if anything has failed before, or fails in a goroutine or a cleanup, the test has failed.
	t.Skip(GiveUpPrefix + fmt.Sprintf(format, args...))
}

// NeedsLogs reports whether a test has failed, or a part of it has given up.
func NeedsLogs(t testing.TB) bool {
	name, _, _ := strings.Cut(t.Name(), "/")
	_, hasGivenUp := givenUp.Load(name)
	return hasGivenUp || t.Failed()
}
