package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"
)

var errInterrupted = errors.New("interrupted: run it again to go on")

// runner runs jobs, and reports their results.
type runner struct {
	scheduler

	root       string // of the repository
	resultsDir string
	seed       uint64
	server     string        // the path of nats-server
	soakTime   time.Duration // 0: this is no soak
	isFull     bool          // run every job outside the rotation, instead of the gate
	selection  selection
	listOnly   bool
	commit     func(context.Context) (string, error)
	out        io.Writer

	all, selected []job
	rotation      []job // the jobs that a full run leaves out unless they have changed
	gate          *gate
	history       *history
	compiler      *compiler
	began         time.Time
}

func (r *runner) isSoak() bool { return r.soakTime > 0 }

func (r *runner) setSoakTime(text string) (err error) {
	if r.soakTime, err = time.ParseDuration(text); err != nil || r.soakTime <= 0 {
		return errors.New("FOR must be a time such as 90m or 8h")
	}
	return nil
}

// plan selects the jobs of this run from all that the repository has.
func (r *runner) plan(all []job) (err error) {
	r.all = all
	if r.gate, err = readGate(filepath.Join(r.root, gateFile), all); err != nil {
		return err
	}
	if r.times, err = readTimes(filepath.Join(r.root, timesFile), all); err != nil {
		return err
	}
	matching, err := r.selection.apply(all)
	if err != nil {
		return err
	}

	for _, j := range matching {
		switch {
		case r.isSoak(), r.gate.has(j.name), r.isFull && !j.isRotation:
			r.selected = append(r.selected, j)
		case r.isFull:
			r.rotation = append(r.rotation, j)
		}
	}
	if len(r.selected) == 0 {
		widerTarget := "make soak"
		if slices.ContainsFunc(matching, func(j job) bool { return !j.isRotation }) {
			widerTarget = fullBudget.target
		}
		return fmt.Errorf("%s has none of these jobs: try %s", r.budget().target, widerTarget)
	}
	return nil
}

// budget returns the budget of this run, which must not be a soak.
func (r *runner) budget() budget {
	if r.isFull {
		return fullBudget
	}
	return gateBudget
}

// run runs those of the selected jobs that are due, and then reports on all of them.
func (r *runner) run(ctx context.Context) (err error) {
	r.began = time.Now()
	if r.history, err = openHistory(r.resultsDir); err != nil {
		return err
	}
	defer r.history.file.Close() //nolint:errcheck // each line was synced

	// A changed control doesn't wait for its turn in the rotation.
	for _, j := range r.rotation {
		if r.history.hasChanged(j) {
			r.selected = append(r.selected, j)
		}
	}

	if !r.listOnly {
		err = r.runDue(ctx)
	}
	// The source may have changed meanwhile, and an interrupted run has a summary too.
	commit, commitErr := r.commit(context.WithoutCancel(ctx))
	if commitErr != nil {
		return commitErr
	}
	var verdict error
	if r.isSoak() {
		verdict = r.summarizeSoak()
	} else {
		verdict = r.summarizeGate(commit)
	}
	if ctx.Err() != nil {
		return errInterrupted
	}
	return cmp.Or(err, verdict)
}

func (r *runner) runDue(ctx context.Context) error {
	commit, err := r.commit(ctx)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "unibus-verify-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // it is temporary
	r.compiler = &compiler{dir: dir, programs: map[[2]string]string{}}

	var due []job
	var length string
	if r.isSoak() {
		awaitsPerson := func(j job) bool { return r.selection.only == nil && len(r.history.openFailures(j)) > 0 }
		due = slices.DeleteFunc(r.soakOrder(), awaitsPerson)
		length = "for " + r.soakTime.String()
	} else {
		due = r.order(slices.DeleteFunc(slices.Clone(r.selected), func(j job) bool { return r.history.at(j, commit).Status.isFinal() }))
		length = "about " + formatMinutes(r.estimate(due))
		if r.selection.isWhole() && hasUncommittedChanges(commit) {
			fmt.Fprintln(r.out, "there are uncommitted changes, so this run cannot verify a release")
		}
	}
	fmt.Fprintf(r.out, "%d jobs to run at %s with seed %d, %s; results in %s\n", len(due), commit, r.seed, length, r.resultsDir)
	queue := make([]try, len(due))
	for i, j := range due {
		queue[i] = r.nextTry(j, commit)
	}
	return r.runAll(ctx, queue)
}

// soakOrder returns the selected jobs: first those that have changed, and then the least recently passed. So the next
// soak goes on where this one ends.
func (r *runner) soakOrder() []job {
	var changed, others []job
	passedAt := map[job]time.Time{}
	for _, j := range r.selected {
		passedAt[j] = r.history.lastPass(j).Started
		if r.history.hasChanged(j) {
			changed = append(changed, j)
		} else {
			others = append(others, j)
		}
	}
	slices.SortStableFunc(others, func(a, b job) int { return passedAt[a].Compare(passedAt[b]) })
	return append(changed, others...)
}

// try is a job that is to run once.
type try struct {
	job
	seed     uint64
	isSecond bool // a set-up or wait has failed in the first
}

// secondTry returns the try that follows an inconclusive one. It runs alone, in case other jobs were the cause.
func secondTry(j job, seed uint64) try {
	j.class = alone
	return try{job: j, seed: seed, isSecond: true}
}

func (r *runner) nextTry(j job, commit string) try {
	if last := r.history.last(j); last.Status == inconclusive && last.Commit == commit {
		return secondTry(j, last.Seed)
	}
	if failures := r.history.openFailures(j); len(failures) > 0 && failures[0].Seed != r.seed {
		fmt.Fprintf(r.out, "%s repeats seed %d, with which it has failed\n", j.name, failures[0].Seed)
		return try{job: j, seed: failures[0].Seed} // only that seed can show that the fault is mended
	}
	return try{job: j, seed: r.seed}
}

// runAll runs the tries, starting each as soon as the scheduler allows.
func (r *runner) runAll(ctx context.Context, queue []try) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	type ending struct {
		try
		result
	}
	endings := make(chan ending)
	finished, total := 0, len(queue)
	var running []try
	for {
		for i := r.next(queue, running); i >= 0 && ctx.Err() == nil; i = r.next(queue, running) {
			t := queue[i]
			queue = slices.Delete(queue, i, i+1)
			running = append(running, t)
			fmt.Fprintf(r.out, "%-12s %s\n", "start", t.name)
			go func() {
				res, err := r.runAndRecord(ctx, t)
				if err != nil {
					cancel(fmt.Errorf("%s: %w", t.name, err))
				}
				endings <- ending{t, res}
			}()
		}
		if len(running) == 0 {
			return context.Cause(ctx)
		}
		e := <-endings
		running = slices.DeleteFunc(running, func(t try) bool { return t == e.try })
		if e.Status == inconclusive {
			queue = append(queue, secondTry(e.job, e.seed))
		} else {
			finished++
		}
		if ctx.Err() == nil {
			fmt.Fprintf(r.out, "%-12s %s in %s [%d/%d after %s]\n", e.Status, e.name, e.duration(),
				finished, total, formatMinutes(time.Since(r.began)))
		}
		if r.isSoak() && time.Since(r.began) >= r.soakTime {
			queue = slices.DeleteFunc(queue, func(t try) bool { return !t.isSecond })
		}
	}
}

func (r *runner) runAndRecord(ctx context.Context, t try) (result, error) {
	res, err := r.attempt(ctx, t)
	if ctx.Err() != nil {
		return res, nil // an interrupted try has no result
	}
	if err != nil {
		return res, err
	}
	if res.Status == inconclusive && t.isSecond {
		res.Status = stalled
	}
	return res, r.history.add(res)
}
