package controls_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// TestControls checks that each protection has a test that fails without it, for this
// reason and in time, and passes with it. make soak runs its subtests in groups, side by side.
func TestControls(t *testing.T) {
	tier.Long(t, tier.Rotation)
	runs := controlRuns{dir: t.TempDir(), results: map[string]runResult{}}
	for _, c := range controls.Table {
		for _, test := range c.Tests {
			t.Run(c.SubtestName(test), func(t *testing.T) {
				with := runs.run(t, test, test.SharedPattern())
				if with.err != nil {
					t.Fatalf("%s fails with the protection in place: %v\n%s", test.SharedPattern(), with.err, reportTail(with.out))
				}
				// One protection at a time: removing a second one could hide this failure, or cause it.
				without := runs.run(t, test, test.Pattern(), c.Name)
				if err := judgeControl(test, with, without, t.Output()); err != nil {
					t.Errorf("without %s, %s %v", c.Name, test.Name, err)
				}
			})
		}
	}
}

// judgeControl returns an error unless the two runs prove that a test notices the loss of a protection. If they
// do, it writes what the test has said to log.
func judgeControl(test controls.Test, with, without runResult, log io.Writer) error {
	message, failed := findFailure(without.out, test.Name)
	switch {
	case !failed && strings.Contains(without.out, "panic: test timed out"):
		return fmt.Errorf("does not end within %s, which proves nothing: give it a deadline of its own", test.Timeout())
	case !failed && without.err != nil:
		return fmt.Errorf("has no result: %w\n%s", without.err, reportTail(without.out))
	case !failed:
		return errors.New("passes: it would not notice")
	case !strings.Contains(message, test.WantMessage):
		return fmt.Errorf("fails, but does not say %q:\n%s", test.WantMessage, reportTail(message))
	case test.WantMessage != "" && strings.Contains(withoutWaitTimes(with.out), test.WantMessage):
		return fmt.Errorf("says %q, but it does so with the protection too:\n%s", test.WantMessage, reportTail(message))
	}
	for line := range strings.Lines(strings.TrimSpace(message)) {
		if strings.Contains(line, test.WantMessage) {
			fmt.Fprintf(log, "%.300s\n", strings.TrimSpace(line))
			break
		}
	}
	return nil
}

// findFailure returns what a test has reported, and whether it has failed. The logs of the nodes and the
// conditions that were met are left out, so that only the failure can have the expected words.
func findFailure(out, test string) (message string, failed bool) {
	_, rest, failed := strings.Cut(out, "--- FAIL: "+test+" (")
	_, rest, _ = strings.Cut(rest, "\n") // the time that it took
	indent := strings.Repeat("    ", strings.Count(test, "/"))
	message, _, _ = strings.Cut("\n"+rest, "\n"+indent+"--- ")
	return withoutWaitTimes(withoutNodeLogs(message)), failed
}

var (
	// waitTime matches what cluster.WaitFor logs on success.
	waitTime = regexp.MustCompile(`(?m)^.*: ([\d.]+(h|m|s|ms|µs))+(\n|$)`)
	// nodeLog matches the end of a log, which a cluster adds to the report of a failed test.
	nodeLog = regexp.MustCompile(`(?m)^.*: --- \S+ of n\d+ ---\n(^ {8,}.*\n?)*`)
)

func withoutWaitTimes(s string) string { return waitTime.ReplaceAllString(s, "") }

func withoutNodeLogs(s string) string { return nodeLog.ReplaceAllString(s, "") }

// controlRuns builds and runs tests. Controls share what they can, so it does each thing once.
type controlRuns struct {
	dir     string
	results map[string]runResult
}

type runResult struct {
	out string
	err error
}

// run runs tests without some protections.
func (r *controlRuns) run(t *testing.T, test controls.Test, tests string, without ...string) runResult {
	mustPass := len(without) == 0
	if test.AlsoWithout != "" {
		without = append([]string{test.AlsoWithout}, without...)
	}
	key := fmt.Sprint(test.Dir, tests, without)
	if result, ok := r.results[key]; ok {
		return result
	}
	dir := t.TempDir()
	if len(without) == 0 {
		dir = filepath.Join(r.dir, test.Dir) // go links nothing that is there and up to date
	}
	cmd, err := buildTest(t, dir, test, without)
	if err != nil {
		r.results[key] = runResult{err: err}
		return r.results[key]
	}
	cmd.Args = append(cmd.Args, "-test.timeout="+test.Timeout().String(), "-test.run="+tests)
	if mustPass {
		cmd.Args = append(cmd.Args, "-test.v") // to see what it says when nothing is wrong
	}
	out, err := cmd.CombinedOutput()
	r.results[key] = runResult{string(out), err}
	return r.results[key]
}

// buildTest builds a test, and the programs of its cluster if they lack a protection. It
// returns the command that runs all tests of the package.
func buildTest(t *testing.T, dir string, test controls.Test, without []string) (*exec.Cmd, error) {
	edits := controls.Without(without...)
	needsPrograms := test.NeedsCluster() && len(edits) > 0
	if needsPrograms {
		edits = slices.Concat(controls.Points, edits)
	}
	overlay, err := controls.Overlay(cluster.RepositoryFile("."), dir, edits)
	if err != nil {
		return nil, err
	}
	// Without cgo, like the programs, so that Go can reuse what it has compiled for them.
	env := append(os.Environ(), "UNIBUS_FULL=", "GOWORK=off", "CGO_ENABLED=0")
	if needsPrograms {
		// Begin with copies of the programs: go build does not link again those that the edits do not change.
		if err := os.CopyFS(filepath.Join(dir, "bin"), os.DirFS(cluster.Binaries(t, controls.Points...))); err != nil {
			return nil, err
		}
		if err := cluster.Build(filepath.Join(dir, "bin"), overlay); err != nil {
			return nil, err
		}
		env = append(env, cluster.ProgramsEnv+"="+filepath.Join(dir, "bin"))
	}
	binary := filepath.Join(dir, "test")
	compile := exec.CommandContext(t.Context(), "nice", "go", "test", "-c", "-vet=off", "-trimpath", "-ldflags=-s", "-overlay="+overlay, "-o", binary, ".")
	run := exec.CommandContext(t.Context(), binary)
	for _, cmd := range []*exec.Cmd{compile, run} {
		cmd.Dir = cluster.RepositoryFile(test.Dir)
		cmd.Env = env
	}
	if out, err := compile.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s does not build: %w\n%s", test.Dir, err, out)
	}
	return run, nil
}

// reportTail returns the end of a test's report, without the logs of the nodes.
func reportTail(s string) string {
	s = withoutNodeLogs(s)
	const maxLen = 3000
	if len(s) > maxLen {
		return "..." + s[len(s)-maxLen:]
	}
	return s
}

func TestOnlyTheExpectedFailureIsProof(t *testing.T) {
	test := controls.Test{Dir: "test/access", Name: "TestA", WantMessage: "is admitted"}
	const failure = "--- FAIL: TestA (1.00s)\n"
	for _, c := range []struct{ with, without, want string }{
		{"", failure + "    a_test.go:1: eve is admitted\n", ""},
		{"", "PASS\n", "it would not notice"},
		{"", "panic: test timed out after 10m0s\n", "does not end within 10m0s"},
		{"", failure + "    a_test.go:1: waited 1m0s for a leader: timeout\n", "does not say"},
		{"", failure + "    a_test.go:1: ann is admitted: 1.5s\n    a_test.go:2: timeout\n", "does not say"},
		{"", failure + "    a_test.go:1: timeout\n    cluster.go:1: --- nats of n1 ---\n        ann is admitted\n", "does not say"},
		{"    a_test.go:1: ann is admitted\n", failure + "    a_test.go:1: ann is admitted\n", "with the protection too"},
	} {
		err := judgeControl(test, runResult{out: c.with}, runResult{out: c.without}, io.Discard)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%q: %v, want %q", c.without, err, c.want)
		}
	}
}
