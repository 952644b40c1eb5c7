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
	fullEnv   = "UNIBUS_FULL"

	gateTimeout = 30 * time.Minute // of a job in the list, with its wait for the processors
	soakTimeout = 3 * time.Hour
)

// attempt runs a job once, and writes its log.
func (r *runner) attempt(ctx context.Context, t try) (result, error) {
	commit, err := r.commit(ctx)
	if err != nil {
		return result{}, err
	}
	res := result{Job: t.name, Revision: t.revision, Seed: t.seed, IsNamed: r.selection.only != nil, Commit: commit, Started: time.Now().UTC()}
	res.Log = filepath.Join("logs", t.name+res.Started.Format("-20060102-150405.000.log"))
	path := filepath.Join(r.resultsDir, res.Log)
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return res, err
	}
	log, err := os.Create(path)
	if err != nil {
		return res, err
	}
	defer log.Close() //nolint:errcheck // it is not buffered

	if program, err := r.compiler.compile(ctx, filepath.Join(r.root, t.dir), commit); err != nil {
		fmt.Fprintln(log, err)
		res.Status, res.Details = failed, []string{"its package does not compile"}
	} else if err := r.runProgram(ctx, t, program, log, &res); err != nil {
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
func (r *runner) runProgram(ctx context.Context, t try, program string, log io.Writer, res *result) error {
	timeout := soakTimeout
	if r.gate.has(t.name) {
		timeout = gateTimeout
	}

	// Let env apply the settings, because package tier would remove one of them from the reaper's own environment.
	args := append(r.settings(t), "go", "tool", "test2json", "-t", program, "-test.v=test2json", "-test.paniconexit0",
		"-test.parallel=4", "-test.timeout="+timeout.String(), "-test.run="+t.pattern)
	cmd, err := measuredCommand(ctx, "env", args...)
	if err != nil {
		return err
	}
	cmd.Dir = filepath.Join(r.root, t.dir)
	fmt.Fprintf(log, "commit %s, in %s: %s\n", res.Commit, cmd.Dir, strings.Join(args, " "))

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
	res.Seconds = time.Since(began).Round(time.Second).Seconds()
	res.CPUSeconds = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Round(time.Millisecond).Seconds()
	return nil
}

// settings returns the variables of a job. The empty ones override what the runner has inherited.
func (r *runner) settings(t try) []string {
	value := map[bool]string{true: "1", false: ""}
	return []string{
		fullEnv + "=1",
		tier.Env + "=long",
		tier.SecondTryEnv + "=1",
		fmt.Sprint(tier.SeedEnv, "=", t.seed),
		tier.TimedEnv + "=" + value[t.isTimed],
		tier.LightEnv + "=" + value[t.class == shared && !t.isHeavy && !t.needsDisk],
		serverEnv + "=" + r.server,
	}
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
	giveUps  []string // reasons: see tier.GiveUp
	hasRace  bool     // also in a program whose output a test has only logged
}

var logLine = regexp.MustCompile(`^\s+[\w.-]+\.go:\d+: (.*)`)

// readEvents copies the text of go test -json to a log.
func readEvents(in io.Reader, log io.Writer) outcome {
	var o outcome
	lastMessage := map[string]string{}
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		var e struct{ Action, Test, Output string }
		if json.Unmarshal(line, &e) != nil {
			e.Output = string(line)
		}
		fmt.Fprint(log, e.Output)
		if m := logLine.FindStringSubmatch(e.Output); m != nil {
			lastMessage[e.Test] = m[1]
			if reason, ok := strings.CutPrefix(m[1], tier.GiveUpPrefix); ok {
				o.giveUps = append(o.giveUps, e.Test+": "+reason)
			}
		}
		o.hasRace = o.hasRace || strings.Contains(e.Output, "WARNING: DATA RACE")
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
	case o.hasRace:
		return failed, []string{"its log reports a data race"}
	case len(o.giveUps) > 0:
		return inconclusive, o.giveUps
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
