package test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// TestControls checks that each protection has a test that fails without it, for this
// reason, and passes with it.
func TestControls(t *testing.T) {
	tier.Long(t, tier.Area("controls"), tier.NoRace)
	t.Parallel()
	var runs controlRuns
	for _, c := range controls.Table {
		for _, test := range c.Tests {
			t.Run(c.Name+" "+test.Name, func(t *testing.T) {
				if test.NeedsCluster() {
					t.Parallel() // these tests wait for their turn, like those of make test
				}
				tests, without := controls.GroupSubtests(c, test)
				if in := runs.run(t, test, tests, nil); in.err != nil {
					t.Fatalf("%s fails with the protection in place: %v\n%s", tests, in.err, reportTail(in.out))
				}
				out := runs.run(t, test, tests, without)
				switch message, failed := findFailure(out.out, test.Name); {
				case !failed && out.err != nil:
					t.Errorf("%s without %s: %v\n%s", test.Name, c.Name, out.err, reportTail(out.out))
				case !failed:
					t.Errorf("%s passes without %s: it would not notice\n%s", test.Name, c.Name, reportTail(out.out))
				case !strings.Contains(message, test.WantMessage):
					t.Errorf("%s fails without %s, but does not say %q:\n%s", test.Name, c.Name, test.WantMessage, reportTail(message))
				default:
					t.Logf("without %s:\n%s", c.Name, message[:min(len(message), 500)])
				}
			})
		}
	}
}

// findFailure returns what a test has reported, and whether it has failed.
func findFailure(out, test string) (message string, failed bool) {
	_, rest, failed := strings.Cut(out, "--- FAIL: "+test+" (")
	indent := strings.Repeat("    ", strings.Count(test, "/"))
	message, _, _ = strings.Cut(rest, "\n"+indent+"--- ")
	return message, failed
}

// controlRuns has the results of all runs, because several controls share one.
type controlRuns struct{ done sync.Map }

type runResult struct {
	out string
	err error
}

// run runs tests without some protections.
func (r *controlRuns) run(t *testing.T, test controls.Test, tests string, without []string) runResult {
	if test.AlsoWithout != "" {
		without = append([]string{test.AlsoWithout}, without...)
	}
	result, _ := r.done.LoadOrStore(fmt.Sprint(test.Dir, tests, without), sync.OnceValue(func() runResult {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // includes waiting for a CPU slot
		defer cancel()
		run, err := buildTest(ctx, t.TempDir(), test, without)
		if err != nil {
			return runResult{err: err}
		}
		run.Args = append(run.Args, "-test.count=1", "-test.timeout=1h", "-test.run="+tests)
		out, err := run.CombinedOutput()
		return runResult{string(out), err}
	}))
	return result.(func() runResult)()
}

// buildTest builds a test, and the programs of its cluster if they lack a protection. It
// returns the command that runs all tests of the package.
func buildTest(ctx context.Context, dir string, test controls.Test, without []string) (*exec.Cmd, error) {
	var edits []controls.Edit
	if len(without) > 0 {
		edits = slices.Concat(controls.Points, controls.Without(without...))
	}
	overlay, err := controls.Overlay(cluster.RepositoryFile("."), dir, edits)
	if err != nil {
		return nil, err
	}
	// Without cgo, like the programs, so that Go can reuse what it has compiled for them.
	env := append(os.Environ(), "UNIBUS_FULL=", "GOWORK=off", "CGO_ENABLED=0")
	if test.NeedsCluster() && overlay != "" {
		if err := cluster.Build(dir, overlay); err != nil {
			return nil, err
		}
		env = append(env, cluster.ProgramsEnv+"="+dir)
	}
	binary := filepath.Join(dir, "test")
	compile := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-trimpath", "-ldflags=-w", "-overlay="+overlay, "-o", binary, ".")
	run := exec.CommandContext(ctx, binary)
	for _, cmd := range []*exec.Cmd{compile, run} {
		cmd.Dir, cmd.Env = cluster.RepositoryFile(test.Dir), env
	}
	if out, err := compile.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s does not build: %w\n%s", test.Dir, err, out)
	}
	return run, nil
}

// reportTail returns the end of a test's report, without the logs of the nodes.
func reportTail(s string) string {
	s, _, _ = strings.Cut(s, "--- nats of n1 ---")
	const maxLen = 3000
	if len(s) > maxLen {
		return "..." + s[len(s)-maxLen:]
	}
	return s
}
