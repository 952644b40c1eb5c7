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
	"syscall"
	"time"

	"unibus.internal/test/tier"
)

// machineLacks begins the reason of a skip that no installation can cure, as in .ci/run.
const machineLacks = "this machine "

// attempt runs a job once, and writes its log.
func (r *runner) attempt(ctx context.Context, j job) (result, error) {
	commit, err := r.commit(ctx)
	if err != nil {
		return result{}, err
	}
	res := result{Job: j.name, Pattern: j.pattern, Commit: commit, Seed: r.seed, Started: time.Now().UTC()}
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

	cmd := r.command(ctx, j)
	fmt.Fprintf(log, "commit %s, seed %d, in %s: %s\n", commit, r.seed, j.module, cmd)
	events, err := cmd.StdoutPipe()
	if err != nil {
		return res, err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return res, err
	}
	seen := readEvents(events, log)
	_ = cmd.Cancel() // a test that has timed out leaves its children behind
	res.Status, res.Details = seen.judge(cmd.Wait())
	res.Seconds = time.Since(res.Started).Round(time.Second / 10).Seconds()
	return res, nil
}

func (r *runner) command(ctx context.Context, j job) *exec.Cmd {
	args := []string{"test", "-json", "-count=1", "-vet=off", "-parallel=4", "-timeout", j.timeout().String(), "-run", j.pattern}
	env := append(os.Environ(), "UNIBUS_FULL=1", tier.Env+"=soak", fmt.Sprint(tier.SeedEnv, "=", r.seed))
	if j.race {
		args = append(args, r.raceFlags...)
		env = append(env, "CGO_ENABLED=1")
	}
	cmd := exec.CommandContext(ctx, "go", append(args, j.pkg)...)
	cmd.Dir = filepath.Join(r.root, j.module)
	cmd.Env = env
	// go test passes no signal on, so the whole group gets it.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return cmd
}

// outcome is what go test has reported about the tests of a job.
type outcome struct {
	passes   int
	failures []string
	skips    []string // reasons
}

var logLine = regexp.MustCompile(`^\s+[\w.-]+\.go:\d+: (.*)`)

// readEvents copies the text of go test -json to a log.
func readEvents(in io.Reader, log io.Writer) outcome {
	var o outcome
	lastMessage := map[string]string{}
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		var e struct{ Action, Package, Test, Output string }
		if json.Unmarshal(line, &e) != nil {
			e.Output = string(line)
		}
		fmt.Fprint(log, e.Output)
		if m := logLine.FindStringSubmatch(e.Output); m != nil {
			lastMessage[e.Package+e.Test] = m[1]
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
			o.skips = append(o.skips, e.Test+": "+lastMessage[e.Package+e.Test])
		}
	}
}

func (o outcome) judge(exit error) (status, []string) {
	isCurable := func(skip string) bool { return !strings.Contains(skip, ": "+machineLacks) }
	switch {
	case len(o.failures) > 0:
		return failed, o.failures
	case exit != nil:
		return failed, []string{"go test ended without a failed test, as after a timeout or a build error: " + exit.Error()}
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
