// Command verify runs what a release needs beyond .ci/run, job by job, and keeps every result. A later run goes on
// where this one has stopped. It runs in the directory test, behind make verify and make soak, which install the
// tools of the tests. It exits with 1 unless all selected jobs have passed, and in a whole run or a list unless they
// have done so at the current commit.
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
	"slices"
	"strings"
	"syscall"

	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// jobsPerProcessor is more than one because tests on clusters wait most of their time.
const jobsPerProcessor = 3

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "verify:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	r := runner{root: "..", processors: runtime.NumCPU(), out: os.Stdout, commit: currentCommit}
	var s selection
	flag.StringVar(&r.resultsDir, "results", "../bin/verify", "`DIR` for results and logs")
	flag.IntVar(&r.parallel, "jobs", jobsPerProcessor*r.processors, "how many jobs run at the same time, at most")
	flag.Uint64Var(&r.seed, "seed", tier.DefaultSeed, "the seed of all tests; results of other seeds do not count")
	flag.BoolVar(&r.failedOnly, "failed", false, "run only the jobs that have run and not passed")
	flag.BoolVar(&r.again, "again", false, "run the selected jobs whatever their results are")
	flag.BoolVar(&r.listOnly, "list", false, "show the result of each job and the time of all, and run nothing")
	flag.BoolVar(&s.soak, "soak", false, "select the soak tests, the random ones and all controls")
	all := flag.Bool("all", false, "also select the tests that .ci/run runs at the same size, and the controls that have not changed")
	areas := flag.String("area", "", "select these `AREAS`, separated by spaces")
	only := flag.String("only", "", "select the jobs whose names match `REGEXP`")
	server := flag.String("server", "", "test this nats-server `FILE` in place of the pinned one; its results are kept apart")
	writeTimes := flag.Bool("times", false, "at the end, write the measured times into "+timesFile)
	patternOf := flag.String("pattern", "", "only print the pattern for go test -run that selects the tests of `TIER`")
	flag.Parse()

	if *patternOf != "" {
		tests, err := scanTests(".")
		if err == nil {
			fmt.Println(patternOfTier(tests, *patternOf))
		}
		return err
	}
	if r.parallel < 1 {
		return errors.New("-jobs must be at least 1")
	}
	s.areas = strings.Fields(*areas)
	if s.only, err = regexp.Compile(*only); err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	r.isWhole = s.isWhole()
	if err := r.useServer(*server); err != nil {
		return fmt.Errorf("-server: %w", err)
	}
	if r.recorded, err = readMeasurements(filepath.Join(r.root, timesFile)); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	tests, code, err := findTests(r.root)
	if err != nil {
		return err
	}
	jobs, err := r.selectJobs(ctx, s, *all, tests, code)
	if err != nil {
		return err
	}
	err = r.verify(ctx, jobs)
	if *writeTimes && r.history != nil {
		err = errors.Join(err, r.measurements().write(filepath.Join(r.root, timesFile), planJobs(tests, controls.Table)))
	}
	return err
}

func (r *runner) useServer(file string) (err error) {
	if file == "" {
		return nil
	}
	if r.server, err = filepath.Abs(file); err != nil { // each test runs in the directory of its package
		return err
	}
	if _, err := exec.LookPath(r.server); err != nil {
		return err
	}
	r.serverDigest, err = digestOf(r.server)
	return err
}

// selectJobs leaves out what has been shown before, unless all is set: the tests that .ci/run covers, and the controls that
// have not changed since the newest release.
func (r *runner) selectJobs(ctx context.Context, s selection, all bool, tests []declaration, code *source) ([]job, error) {
	jobs, err := s.apply(planJobs(tests, controls.Table))
	if err != nil || all || s.soak {
		return jobs, err
	}
	if r.server == "" { // .ci/run shows nothing about another server
		tests = slices.DeleteFunc(slices.Clone(tests), declaration.isCoveredByCI)
	}
	table := controls.Table
	if slices.ContainsFunc(jobs, func(j job) bool { return j.area == "controls" }) {
		release, err := newestRelease(r.root)
		if err != nil {
			return nil, err
		}
		if changed, err := findChanges(ctx, r.root, release, code); err != nil {
			fmt.Fprintf(r.out, "all controls count as changed, because release %s cannot be read: %v\n", release, err)
		} else {
			table = changed.selectControls(table)
			fmt.Fprintf(r.out, "%d of %d controls have changed since release %s\n", len(table), len(controls.Table), release)
		}
	}
	needed := planJobs(tests, table)
	needed = slices.DeleteFunc(needed, func(n job) bool {
		return !slices.ContainsFunc(jobs, func(j job) bool { return j.name == n.name })
	})
	if len(needed) == 0 {
		return nil, errors.New("the selected tests run in .ci/run at the same size, or are controls that have not changed: ALL=1 runs them")
	}
	return needed, nil
}
