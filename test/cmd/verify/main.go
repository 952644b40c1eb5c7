// Command verify runs what a release needs, one go test for each job, and keeps every result. A later run goes on
// where this one has stopped. It runs in the directory test, behind make verify and make soak, which install the
// tools of the tests. It exits with 1 unless all selected jobs have passed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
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

func run() error {
	r := runner{root: "..", out: os.Stdout, commit: currentCommit}
	var s selection
	flag.StringVar(&r.resultsDir, "results", "../bin/verify", "`DIR` for results and logs")
	flag.IntVar(&r.parallel, "jobs", runtime.NumCPU(), "how many jobs run at the same time")
	flag.Uint64Var(&r.seed, "seed", tier.DefaultSeed, "the seed of all tests; results of other seeds do not count")
	flag.BoolVar(&r.failedOnly, "failed", false, "run only the jobs that have run and not passed")
	flag.BoolVar(&r.again, "again", false, "run the selected jobs whatever their results are")
	flag.BoolVar(&r.listOnly, "list", false, "show the result of each job, and run nothing")
	flag.BoolVar(&s.soak, "soak", false, "select the soak tests and the random ones")
	areas := flag.String("area", "", "select these `AREAS`, separated by spaces")
	only := flag.String("only", "", "select the jobs whose names match `REGEXP`")
	units := flag.String("units", "", "the `MODULES` with unit tests, separated by spaces")
	raceFlags := flag.String("race-flags", "-race", "the `FLAGS` of go test for the race detector")
	patternOf := flag.String("pattern", "", "only print the pattern for go test -run that selects the tests of `TIER`")
	flag.Parse()

	tests, err := scanTests(".")
	if err != nil {
		return err
	}
	if *patternOf != "" {
		fmt.Println(patternOfTier(tests, *patternOf))
		return nil
	}
	if r.parallel < 1 {
		return errors.New("-jobs must be at least 1")
	}
	r.raceFlags = strings.Fields(*raceFlags)
	s.areas = strings.Fields(*areas)
	if s.only, err = regexp.Compile(*only); err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	jobs, err := s.apply(planJobs(tests, controls.Table, strings.Fields(*units)))
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	return r.verify(ctx, jobs)
}
