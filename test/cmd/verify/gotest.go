package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"unibus.internal/test/tier"
)

const (
	// machineLacks begins the reason of a skip that no installation can cure, as in .ci/run.
	machineLacks = "this machine "
	// leftToCI begins the reason of a skip for a test that only a target of .ci/run can judge, such as a
	// test of the pinned server.
	leftToCI = tier.SkipPrefix + "test"

	// serverEnv is the environment variable in which package cluster finds another nats-server than the pinned one.
	serverEnv = "UNIBUS_TEST_SERVER"
)

// attempt runs a job once, and writes its log.
func (r *runner) attempt(ctx context.Context, j job) (result, error) {
	commit, err := r.commit(ctx)
	if err != nil {
		return result{}, err
	}
	res := result{input: r.inputOf(j), Commit: commit, Started: time.Now().UTC()}
	res.Log = filepath.Join("logs", j.name+res.Started.Format("-20060102-150405.000.log"))
	path := filepath.Join(r.resultsDir, res.Log)
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return res, err
	}
	log, err := os.Create(path)
	if err != nil {
		return res, err
	}
	defer log.Close() //nolint:errcheck // it is not buffered

	if program, err := r.compiler.compile(ctx, filepath.Join(r.root, j.module, j.pkg), commit); err != nil {
		fmt.Fprintln(log, err)
		res.Status, res.Details = failed, []string{"its package does not compile"}
	} else if err := r.runProgram(ctx, j, program, log, &res); err != nil {
		return res, err
	}
	// Tests build programs and read files while they run. So if the source has changed meanwhile, the
	// result counts for neither version.
	after, err := r.commit(ctx)
	if after != commit {
		res.Commit += ".." + after
	}
	return res, err
}

// runProgram runs the tests of a job, and fills in their result.
func (r *runner) runProgram(ctx context.Context, j job, program string, log io.Writer, res *result) error {
	cmd := groupCommand(ctx, "go", "tool", "test2json", "-t", program, "-test.v=test2json", "-test.paniconexit0",
		"-test.parallel=4", "-test.timeout="+j.timeout().String(), "-test.run="+j.pattern)
	cmd.Dir = filepath.Join(r.root, j.module, j.pkg)
	settings := r.settings(j)
	cmd.Env = append(cmd.Environ(), settings...)
	fmt.Fprintf(log, "commit %s, in %s: %s %s\n", res.Commit, cmd.Dir, strings.Join(settings, " "), cmd)
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	began := time.Now()
	if err := cmd.Start(); err != nil {
		return err
	}
	seen := readEvents(events, log)
	_ = cmd.Cancel() // a test that has timed out leaves its children behind
	res.Status, res.Details = seen.judge(cmd.Wait())
	took := time.Since(began)
	if !j.alone { // a job that runs alone waits only for its own tests, which is part of its time
		took = max(0, took-seen.timeWaited())
	}
	res.Seconds = took.Round(time.Second / 10).Seconds()
	res.CPUSeconds = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Round(time.Second / 10).Seconds()
	return nil
}

// settings returns the variables of a job. The empty ones override what the runner has inherited.
func (r *runner) settings(j job) []string {
	timed := ""
	if j.timed {
		timed = "1"
	}
	return []string{fullEnv + "=1", tier.Env + "=soak", fmt.Sprint(tier.SeedEnv, "=", r.seed), tier.TimedEnv + "=" + timed, serverEnv + "=" + r.server}
}

// groupCommand returns a command whose children end with it. The Go tool passes no signal on, so the whole group gets it.
func groupCommand(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return cmd
}

// compiler builds the test program of each package once, and again only if the source changes during a run.
type compiler struct {
	dir      string
	mu       sync.Mutex           // one build uses all processors
	programs map[[2]string]string // by package and commit
}

func (c *compiler) compile(ctx context.Context, pkgDir, commit string) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := [2]string{pkgDir, commit}
	if program, ok := c.programs[key]; ok {
		return program, nil
	}
	program := filepath.Join(c.dir, fmt.Sprintf("%d-%s.test", len(c.programs), filepath.Base(pkgDir)))
	// Compile with a low priority, because the clusters of other jobs would otherwise miss their deadlines.
	cmd := groupCommand(ctx, "nice", "go", "test", "-c", "-vet=off", "-ldflags=-w", "-o", program, ".")
	cmd.Dir = pkgDir
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%s in %s: %w\n%s", cmd, pkgDir, err, out)
	}
	c.programs[key] = program
	return program, nil
}

// outcome is what go test has reported about the tests of a job.
type outcome struct {
	passes   int
	failures []string
	skips    []string // reasons
	waits    []interval
}

type interval struct{ from, to time.Time }

var (
	logLine = regexp.MustCompile(`^\s+[\w.-]+\.go:\d+: (.*)`)
	// waitLine is what test/cluster/scheduler.go logs when it admits a test. A line with more indentation
	// is only a test's quotation of it.
	waitLine = regexp.MustCompile(`^    [\w.-]+\.go:\d+: waited (\w+) (to start|for a processor|for another quiet test)\n`)
)

// timeWaited returns how long the scheduler has held up the job. Parallel subtests wait at the same time, which counts once.
func (o outcome) timeWaited() time.Duration {
	var sum time.Duration
	var end time.Time
	for _, wait := range slices.SortedFunc(slices.Values(o.waits), func(a, b interval) int { return a.from.Compare(b.from) }) {
		if wait.from.After(end) {
			end = wait.from
		}
		if wait.to.After(end) {
			sum += wait.to.Sub(end)
			end = wait.to
		}
	}
	return sum
}

// readEvents copies the text of go test -json to a log.
func readEvents(in io.Reader, log io.Writer) outcome {
	var o outcome
	lastMessage := map[string]string{}
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		var e struct {
			Time                 time.Time
			Action, Test, Output string
		}
		if json.Unmarshal(line, &e) != nil {
			e.Output = string(line)
		}
		fmt.Fprint(log, e.Output)
		if m := logLine.FindStringSubmatch(e.Output); m != nil {
			lastMessage[e.Test] = m[1]
		}
		if m := waitLine.FindStringSubmatch(e.Output); m != nil {
			waited, _ := time.ParseDuration(m[1]) // anything else is no wait
			o.waits = append(o.waits, interval{e.Time.Add(-waited), e.Time})
		}
		switch {
		case err != nil:
			return o
		case e.Test == "":
		case e.Action == "pass":
			o.passes++
		case e.Action == "fail":
			o.failures = append(o.failures, e.Test)
		case e.Action == "skip":
			o.skips = append(o.skips, e.Test+": "+lastMessage[e.Test])
		}
	}
}

func (o outcome) judge(exit error) (status, []string) {
	isCurable := func(skip string) bool {
		return !strings.Contains(skip, ": "+machineLacks) && !strings.Contains(skip, ": "+leftToCI)
	}
	switch {
	case len(o.failures) > 0:
		return failed, o.failures
	case exit != nil:
		return failed, []string{"it has ended without a failed test, as after a timeout: " + exit.Error()}
	case slices.ContainsFunc(o.skips, isCurable):
		return skipped, o.skips
	case len(o.skips) > 0:
		return unavailable, o.skips
	case o.passes == 0:
		return failed, []string{"no test has run"}
	default:
		return passed, nil
	}
}
