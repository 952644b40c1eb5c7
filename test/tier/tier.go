// Package tier lets a test declare which make target runs it. Put the declaration first in the test:
//
//	func TestSickDisk(t *testing.T) {
//		tier.Long(t, tier.Alone) // a long test that needs the host to itself
//
// A test with no declaration is a quick test, and must not start a cluster. Pass only this package's constants as
// arguments, because cmd/verify reads the declarations from the source code.
//
// The tier only controls when a test runs. To choose between a small and a large workload, a test checks cluster.Full.
// That is true in "make verify", "make test-full" and "make soak".
package tier

import (
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

// Env is the environment variable that names the highest tier to run. If it is unset, the quick and slow tests run,
// along with any other test whose full name appears in the pattern of go test -run.
const Env = "UNIBUS_TIER"

// RaceEnv is the environment variable that makes tests build our binaries with the race detector. Of the tests that
// have a tier, only those with the Race option then run.
const RaceEnv = "UNIBUS_RACE"

// LightEnv is the environment variable that makes full-size tests save CPU time as small ones do: their stores are in
// memory, and each nats-server uses one CPU. It is set for ordinary jobs that run beside others.
const LightEnv = "UNIBUS_LIGHT"

// HasRaceDetector reports whether RaceEnv is set.
func HasRaceDetector() bool { return os.Getenv(RaceEnv) != "" }

// SkipPrefix starts the message of a skipped test that another make target runs.
const SkipPrefix = "left to make "

// Names lists the tiers, the lowest first.
var Names = []string{"quick", "slow", "long"}

// Option tells make verify, make test-full and make soak how to run a test.
type Option string

const (
	// Alone is for a test that saturates the host or measures a ratio. No other job runs beside it.
	Alone Option = "Alone"
	// Fleet is for a test that boots systems, which can stall other clusters. It runs only beside one other such test.
	Fleet Option = "Fleet"
	// Heavy is for a test that is busy for much longer or in much larger bursts than most. At least one CPU is reserved
	// for it, whatever its average use, and it runs without LightEnv.
	Heavy Option = "Heavy"
	// Disk is for a test of disks, syncing or power cuts. It runs without LightEnv, so its stores are on a real disk.
	Disk Option = "Disk"
	// Rotation is for a long test that repeats another at greater length, explores at random or checks other tests.
	// make test-full leaves it to make soak.
	Rotation Option = "Rotation"
	// Race is for a quick or slow test that `make test-race` also runs, with the race detector in both the test and our
	// binaries.
	Race Option = "Race"
)

// Quick declares a test of make test.
func Quick(t *testing.T, options ...Option) {
	t.Helper()
	declare(t, "quick", "test", options)
}

// Slow declares a test of make test-slow, which is part of .ci/run.
func Slow(t *testing.T, options ...Option) {
	t.Helper()
	declare(t, "slow", "test-slow", options)
}

// Long declares a test of make test-full and make soak. make verify runs it too if test/gate.txt lists it.
func Long(t *testing.T, options ...Option) {
	t.Helper()
	declare(t, "long", "soak", options)
}

var declared sync.Map // the tier of each test that has one, by name

// declare records a top-level test's tier, and skips the test if this run doesn't include it. target is the make target
// that runs the tier, for the skip message.
func declare(t *testing.T, tier, target string, options []Option) {
	t.Helper()
	if strings.Contains(t.Name(), "/") {
		t.Fatal("a subtest has the tier of its test: use cluster.RequireFull to leave it to make soak")
	}
	highest := os.Getenv(Env)
	if highest != "" && !slices.Contains(Names, highest) {
		t.Fatalf("%s is %q: want one of %s", Env, highest, strings.Join(Names, ", "))
	}

	declared.Store(t.Name(), tier)
	if !isSelected(t.Name(), tier, highest, flag.Lookup("test.run").Value.String()) {
		t.Skipf("%s%s; go test -run %s runs it too", SkipPrefix, target, t.Name())
	}
	if HasRaceDetector() && !slices.Contains(options, Race) {
		t.Skipf("%s%s: it lacks the option tier.Race", SkipPrefix, target)
	}
}

var wordPattern = regexp.MustCompile(`\w+`)

// isSelected reports whether a test in the given tier should run. highest is the highest tier to run. If it is empty,
// tiers up to "slow" run, as does any test that is named in full in runPattern, the value of go test -run.
func isSelected(test, tier, highest, runPattern string) bool {
	if highest == "" {
		if slices.Contains(wordPattern.FindAllString(runPattern, -1), test) {
			return true
		}
		highest = "slow"
	}
	return slices.Index(Names, tier) <= slices.Index(Names, highest)
}

// RequireDeclared fails a test that hasn't declared a tier, so that nothing expensive gets into `make test` by
// accident. Benchmarks have no tier.
func RequireDeclared(t testing.TB) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	if _, ok := declared.Load(name); !ok && strings.HasPrefix(name, "Test") {
		t.Fatalf("%s starts a cluster, so its first statement must be tier.Quick(t), tier.Slow(t) or tier.Long(t): "+
			"see docs/contributing/testing.md", name)
	}
}

// RefuseQuick fails the test if it is in the quick tier, because `make test` builds nothing and needs no git history.
// need describes what the test asked for. Benchmarks are exempt.
func RefuseQuick(t testing.TB, need string) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	tier, isDeclared := declared.Load(name)
	isQuick := !isDeclared || tier == "quick"
	if isQuick && strings.HasPrefix(name, "Test") {
		t.Fatalf("%s needs %s, which make test does not build: declare tier.Slow(t) or tier.Long(t)", name, need)
	}
}
