// Command verify runs the long tests as separate jobs, and saves each result so that an interrupted run can resume.
//
// Three make targets install the test tools and run it in the test directory:
//
//   - "make verify" runs the release gate, which is listed in test/gate.txt.
//   - "make test-full" runs every job that isn't marked tier.Rotation.
//   - "make soak" runs any job for a given time, starting with those that passed least recently.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "verify:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	r := runner{root: "..", out: os.Stdout, commit: currentCommit, cpus: runtime.NumCPU()}
	flag.StringVar(&r.resultsDir, "results", "../bin/verify", "`DIR` for results and logs")
	flag.IntVar(&r.maxJobs, "jobs", maxJobsPerCPU*runtime.NumCPU(), "how many jobs run at the same time, at most")
	flag.Uint64Var(&r.seed, "seed", tier.DefaultSeed, "the seed of the tests")
	flag.BoolVar(&r.listOnly, "list", false, "show the result of each job, and run nothing")
	flag.BoolVar(&r.isFull, "full", false, "run every job that is not in the rotation")
	flag.Func("soak", "run any job, and start none after this `TIME`, such as 90m or 8h", r.setSoakTime)
	areas := flag.String("area", "", "select these `AREAS`, separated by spaces")
	only := flag.String("only", "", "select the jobs whose names match `REGEXP`")
	server := flag.String("server", "", "test this nats-server `FILE` in place of the pinned one; its results are kept apart")
	writeTimes := flag.Bool("times", false, "at the end, write the measured times into "+timesFile)
	printAreas := flag.Bool("areas", false, "only print the areas of the selected jobs")
	patternOf := flag.String("pattern", "", "only print the pattern for go test -run that selects the tests of `TIER`")
	flag.Parse()

	tests, err := findTests(r.root)
	if err != nil {
		return err
	}
	if *patternOf != "" {
		fmt.Println(patternOfTier(tests, *patternOf))
		return nil
	}
	if r.maxJobs < 1 {
		return errors.New("JOBS must be at least 1")
	}
	r.selection.areas = strings.Fields(*areas)
	if *only != "" {
		if r.selection.only, err = regexp.Compile(*only); err != nil {
			return fmt.Errorf("ONLY: %w", err)
		}
	}
	if err := checkResultsDir(context.Background(), r.resultsDir); err != nil {
		return fmt.Errorf("RESULTS: %w", err)
	}
	if err := r.useServer(*server); err != nil {
		return fmt.Errorf("SERVER: %w", err)
	}
	if err := r.plan(planJobs(tests, controls.Table)); err != nil {
		return err
	}
	if *printAreas {
		fmt.Println(strings.Join(areasOf(r.selected), " "))
		return nil
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	err = r.run(ctx)
	if *writeTimes && r.history != nil {
		r.times.update(r.selected, r.history)
		err = errors.Join(err, r.times.write(filepath.Join(r.root, timesFile)))
	}
	return err
}

// useServer chooses the nats-server of the tests. Its path is absolute, because each test runs in the directory of its package.
func (r *runner) useServer(file string) (err error) {
	if file == "" {
		return nil // the tests use the version in tools.mk
	}
	if r.server, err = filepath.Abs(file); err != nil {
		return err
	}
	if _, err := exec.LookPath(r.server); err != nil {
		return err
	}
	content, err := os.ReadFile(r.server) // another program may be put at the same path
	r.resultsDir = filepath.Join(r.resultsDir, "server-"+digestOf(content))
	return err
}
