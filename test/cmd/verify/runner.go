package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"time"
)

var errInterrupted = errors.New("interrupted: run it again to go on")

// runner runs jobs, and reports their results.
type runner struct {
	root         string // of the repository
	resultsDir   string
	parallel     int
	processors   int
	seed         uint64
	server       string // the path of another nats-server than the pinned one, or ""
	serverDigest string
	isWhole      bool // the jobs are all that a release needs
	failedOnly   bool
	again        bool
	listOnly     bool
	recorded     measurements // those of the repository, for jobs that have not passed here
	commit       func(context.Context) (string, error)
	out          io.Writer

	history  *history
	compiler *compiler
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
	// The source may have changed meanwhile, and an interrupted run has a summary too.
	commit, commitErr := r.commit(context.WithoutCancel(ctx))
	if commitErr != nil {
		return commitErr
	}
	verdict := r.summarize(jobs, commit)
	if ctx.Err() != nil {
		return errInterrupted
	}
	return cmp.Or(err, verdict)
}

func (r *runner) inputOf(j job) input {
	return input{Job: j.name, Pattern: j.pattern, Seed: r.seed, Server: r.serverDigest}
}

func (r *runner) runDue(ctx context.Context, jobs []job) error {
	commit, err := r.commit(ctx)
	if err != nil {
		return err
	}
	if r.isWhole && hasUncommittedChanges(commit) {
		fmt.Fprintln(r.out, "there are uncommitted changes, so this run cannot verify a release")
	}
	for _, j := range jobs {
		if !r.again || r.history.last(r.inputOf(j), commit).Status == pending {
			continue
		}
		// Record the job as pending, so that this run can be resumed too.
		if _, err := r.history.add(result{input: r.inputOf(j), Status: pending, Commit: commit, Started: time.Now().UTC()}); err != nil {
			return err
		}
	}
	dir, err := os.MkdirTemp("", "unibus-verify-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // it is temporary
	r.compiler = &compiler{dir: dir, programs: map[[2]string]string{}}
	return r.runAll(ctx, r.dueJobs(jobs, commit), commit)
}

// dueJobs returns the jobs that are to run, in the order in which they start.
func (r *runner) dueJobs(jobs []job, commit string) []job {
	due := slices.DeleteFunc(slices.Clone(jobs), func(j job) bool { return !r.isDue(r.history.last(r.inputOf(j), commit), commit) })
	// The longest jobs go first, so that no long job runs alone at the end. The serial jobs, taken
	// together, are the longest of all.
	rank := func(j job) int {
		switch {
		case j.alone:
			return 2
		case j.serial:
			return 0
		}
		return 1
	}
	times := r.measurements().complete(jobs)
	slices.SortStableFunc(due, func(a, b job) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(times[b.name].seconds, times[a.name].seconds))
	})
	return due
}

// isDue reports whether a job with this result is to run. If only some jobs are selected, a pass at another commit counts
// too, so that a fix does not make all of them run again.
func (r *runner) isDue(last result, commit string) bool {
	isOutdated := r.isWhole && last.Commit != commit
	switch last.Status {
	case passed:
		return isOutdated && !r.failedOnly
	case pending:
		return !r.failedOnly
	case skipped:
		return true
	case unavailable:
		return isOutdated || r.failedOnly
	default: // a failure cannot turn green with the same source, so a resumed run skips it
		return r.failedOnly || last.Commit != commit
	}
}

// runAll starts the jobs in order, as many at once as their options allow. That is only an upper bound: each test then
// waits until test/cluster/scheduler.go finds that the processors have time for it.
func (r *runner) runAll(ctx context.Context, queue []job, commit string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	total := len(queue)
	running := map[job]time.Time{}
	type ending struct {
		job
		result
	}
	endings := make(chan ending)
	mayStart := func(j job) bool {
		for other := range running {
			areBothSerial := j.serial && other.serial
			if j.alone || other.alone || areBothSerial {
				return false
			}
		}
		return len(running) < r.parallel && ctx.Err() == nil
	}
	fmt.Fprintf(r.out, "%d jobs to run at %s with seed %d, about %s; results in %s\n",
		total, commit, r.seed, formatMinutes(r.estimate(queue, nil).total()), r.resultsDir)
	for {
		for i := slices.IndexFunc(queue, mayStart); i >= 0; i = slices.IndexFunc(queue, mayStart) {
			j := queue[i]
			queue = slices.Delete(queue, i, i+1)
			running[j] = time.Now()
			fmt.Fprintf(r.out, "%-11s %s\n", "start", j.name)
			go func() {
				res, err := r.runWithRetry(ctx, j)
				if err != nil {
					cancel(fmt.Errorf("%s: %w", j.name, err))
				}
				endings <- ending{j, res}
			}()
		}
		if len(running) == 0 {
			return context.Cause(ctx)
		}
		e := <-endings
		delete(running, e.job)
		if ctx.Err() == nil {
			left := slices.AppendSeq(slices.Clone(queue), maps.Keys(running))
			fmt.Fprintf(r.out, "%-11s %s in %s [%d/%d, about %s left]\n", e.Status, e.name, e.duration().Round(time.Second),
				total-len(left), total, formatMinutes(r.estimate(left, running).total()))
		}
	}
}

// runWithRetry runs a job, and once more if it fails, which tells a flaky test from a broken one.
// Neither counts as a pass.
func (r *runner) runWithRetry(ctx context.Context, j job) (res result, err error) {
	for range 2 {
		res, err = r.attempt(ctx, j)
		if ctx.Err() != nil {
			return res, nil // an interrupted attempt has no result
		}
		if err != nil {
			return res, err
		}
		if res, err = r.history.add(res); err != nil || res.Status != failed {
			break
		}
	}
	return res, err
}
