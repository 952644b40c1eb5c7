package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

var (
	errInterrupted = errors.New("interrupted: run it again to go on")
	errNotVerified = errors.New("not all jobs have passed")
)

// runner runs jobs, and reports their results.
type runner struct {
	root       string // of the repository
	resultsDir string
	parallel   int
	seed       uint64
	raceFlags  []string
	failedOnly bool
	again      bool
	listOnly   bool
	commit     func(context.Context) (string, error)
	out        io.Writer

	history *history
}

// verify runs those of the jobs that are due, and then reports on all of them.
func (r *runner) verify(ctx context.Context, jobs []job) (err error) {
	if r.history, err = openHistory(r.resultsDir); err != nil {
		return err
	}
	defer r.history.file.Close() //nolint:errcheck // each line was synced
	if !r.listOnly {
		err = r.runDue(ctx, jobs)
	}
	verified := r.summarize(jobs)
	switch {
	case ctx.Err() != nil:
		return errInterrupted
	case err == nil && !verified:
		return errNotVerified
	}
	return err
}

func (r *runner) runDue(ctx context.Context, jobs []job) error {
	commit, err := r.commit(ctx)
	if err != nil {
		return err
	}
	var shared, alone []job
	for _, j := range jobs {
		last := r.history.last(j, r.seed)
		if r.again && last.Status != pending {
			// On record, so that this run too can be resumed.
			last, err = r.history.add(result{
				Job: j.name, Pattern: j.pattern, Status: pending, Commit: commit, Seed: r.seed, Started: time.Now().UTC(),
			})
			if err != nil {
				return err
			}
		}
		switch {
		case !r.isDue(last, commit):
		case j.alone:
			alone = append(alone, j)
		default:
			shared = append(shared, j)
		}
	}
	return r.runAll(ctx, append(shared, alone...))
}

// isDue reports whether a job with this result is to run. A pass counts at later commits too. Otherwise each
// correction would cost all the hours again, and no run would ever be finished.
func (r *runner) isDue(last result, commit string) bool {
	switch last.Status {
	case passed:
		return false
	case pending:
		return !r.failedOnly
	case skipped:
		return true
	case unavailable:
		return r.failedOnly
	default: // the same source cannot turn green, so a resumed run spends no time on it
		return r.failedOnly || last.Commit != commit
	}
}

// runAll runs the jobs in order. Those that need the machine for themselves must be the last.
func (r *runner) runAll(ctx context.Context, queue []job) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	total := len(queue)
	running := map[job]time.Time{}
	endings := make(chan job)
	mayStart := func(j job) bool {
		if j.alone {
			return len(running) == 0
		}
		return len(running) < r.parallel
	}
	fmt.Fprintf(r.out, "%d jobs to run with seed %d, about %s; results in %s\n", total, r.seed, r.timeLeft(queue, running), r.resultsDir)
	for {
		for len(queue) > 0 && ctx.Err() == nil && mayStart(queue[0]) {
			j := queue[0]
			queue = queue[1:]
			running[j] = time.Now()
			fmt.Fprintf(r.out, "%-11s %s\n", "start", j.name)
			go func() {
				if err := r.runWithRetry(ctx, j); err != nil {
					cancel(fmt.Errorf("%s: %w", j.name, err))
				}
				endings <- j
			}()
		}
		if len(running) == 0 {
			return context.Cause(ctx)
		}
		j := <-endings
		delete(running, j)
		if ctx.Err() == nil {
			last := r.history.last(j, r.seed)
			fmt.Fprintf(r.out, "%-11s %s in %s [%d/%d, about %s left]\n", last.Status, j.name, last.duration().Round(time.Second),
				total-len(queue)-len(running), total, r.timeLeft(queue, running))
		}
	}
}

// runWithRetry runs a job, and once more if it fails, which tells a flaky test from a broken one.
func (r *runner) runWithRetry(ctx context.Context, j job) error {
	for range 2 {
		res, err := r.attempt(ctx, j)
		if ctx.Err() != nil {
			return nil // an interrupted attempt has no result
		}
		if err != nil {
			return err
		}
		if res, err = r.history.add(res); err != nil || res.Status != failed {
			return err
		}
	}
	return nil
}

func (r *runner) timeLeft(queue []job, running map[job]time.Time) string {
	var left time.Duration
	for _, j := range slices.Concat(queue, slices.Collect(maps.Keys(running))) {
		rest := r.history.estimate(j.name)
		if started, ok := running[j]; ok {
			rest = max(0, rest-time.Since(started))
		}
		if !j.alone {
			rest /= time.Duration(r.parallel)
		}
		left += rest
	}
	return fmt.Sprintf("%.0f min", left.Minutes())
}

// summarize prints what is not green, and from which commits the results are. It reports whether all is green.
func (r *runner) summarize(jobs []job) bool {
	statuses := map[string]int{}
	commits := map[string]int{}
	fmt.Fprintln(r.out)
	for _, j := range jobs {
		last := r.history.last(j, r.seed)
		statuses[string(last.Status)]++
		if last.Status == pending {
			if r.listOnly {
				fmt.Fprintf(r.out, "%-11s %s (%s)\n", pending, j.name, j.area)
			}
			continue
		}
		commits[last.Commit]++
		if r.listOnly || last.Status != passed {
			fmt.Fprintf(r.out, "%-11s %s (%s) at %s in %s\n", last.Status, j.name, j.area, last.Commit, last.duration().Round(time.Second))
		}
		if last.Status != passed {
			for _, detail := range append(last.Details, filepath.Join(r.resultsDir, last.Log)) {
				fmt.Fprintf(r.out, "%13s %s\n", "", detail)
			}
		}
	}
	fmt.Fprintf(r.out, "%d jobs with seed %d: %s\n", len(jobs), r.seed, formatCounts(statuses, "%d %s"))
	if len(commits) > 0 {
		fmt.Fprintf(r.out, "commits: %s\n", formatCounts(commits, "%d at %s"))
	}
	return statuses[string(passed)]+statuses[string(unavailable)] == len(jobs)
}

func formatCounts(counts map[string]int, format string) string {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf(format, counts[key], key))
	}
	return strings.Join(parts, ", ")
}
