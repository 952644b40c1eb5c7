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
	root       string // of the repository
	resultsDir string
	parallel   int
	seed       uint64
	server     string        // the path of nats-server
	soakTime   time.Duration // 0: it runs the gate
	selection  selection
	listOnly   bool
	commit     func(context.Context) (string, error)
	out        io.Writer

	all, selected []job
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
	if r.selected, err = r.selection.apply(all); err != nil || r.isSoak() {
		return err
	}
	r.selected = slices.DeleteFunc(r.selected, func(j job) bool { return !r.gate.has(j.name) })
	if len(r.selected) == 0 {
		return fmt.Errorf("%s lists none of these jobs: make soak runs them", gateFile)
	}
	return r.gate.checkBudget()
}

// run runs those of the selected jobs that are due, and then reports on all of them.
func (r *runner) run(ctx context.Context) (err error) {
	r.began = time.Now()
	if r.history, err = openHistory(r.resultsDir); err != nil {
		return err
	}
	defer r.history.file.Close() //nolint:errcheck // each line was synced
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
		due = r.gateOrder(commit)
		length = "about " + formatMinutes(r.gate.estimate(due, r.parallel))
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

// gateOrder returns the jobs that have no verdict at this commit. The longest go first, so that none is left alone at the end.
func (r *runner) gateOrder(commit string) []job {
	var shared, alone []job
	for _, j := range r.selected {
		switch {
		case r.history.at(j, commit).Status.isFinal():
		case j.alone:
			alone = append(alone, j)
		default:
			shared = append(shared, j)
		}
	}
	slices.SortStableFunc(shared, func(a, b job) int { return cmp.Compare(r.gate.times[b.name], r.gate.times[a.name]) })
	return append(shared, alone...)
}

// soakOrder returns the selected jobs, the least recently passed first. So the next soak goes on where this one ends.
func (r *runner) soakOrder() []job {
	passedAt := map[job]time.Time{}
	for _, j := range r.selected {
		passedAt[j] = r.history.lastPass(j).Started
	}
	return slices.SortedStableFunc(slices.Values(r.selected), func(a, b job) int { return passedAt[a].Compare(passedAt[b]) })
}

// try is a job that is to run once.
type try struct {
	job
	seed     uint64
	isSecond bool // a set-up or wait has failed in the first
}

func (t try) needsMachine() bool { return t.alone || t.isSecond }

func (r *runner) nextTry(j job, commit string) try {
	if last := r.history.last(j); last.Status == inconclusive && last.Commit == commit {
		return try{job: j, seed: last.Seed, isSecond: true}
	}
	if failures := r.history.openFailures(j); len(failures) > 0 && failures[0].Seed != r.seed {
		fmt.Fprintf(r.out, "%s repeats seed %d, with which it has failed\n", j.name, failures[0].Seed)
		return try{job: j, seed: failures[0].Seed} // only that seed can show that the fault is mended
	}
	return try{job: j, seed: r.seed}
}

// runAll starts the tries in order, as many at once as they allow. That is only an upper bound: each test then
// waits until test/cluster/scheduler.go finds that the processors have time for it.
func (r *runner) runAll(ctx context.Context, queue []try) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	type ending struct {
		try
		result
	}
	endings := make(chan ending)
	total := len(queue)
	var running []try
	isTimeUp := false
	mayStart := func(t try) bool {
		isTooLate := isTimeUp && !t.isSecond
		if isTooLate || ctx.Err() != nil {
			return false
		}
		canShare := !t.needsMachine() && !slices.ContainsFunc(running, try.needsMachine)
		return len(running) == 0 || (canShare && len(running) < r.parallel)
	}
	for {
		for i := slices.IndexFunc(queue, mayStart); i >= 0; i = slices.IndexFunc(queue, mayStart) {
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
		isTimeUp = r.isSoak() && time.Since(r.began) >= r.soakTime
		if e.Status == inconclusive {
			queue = append(queue, try{job: e.job, seed: e.seed, isSecond: true})
		}
		if ctx.Err() == nil {
			fmt.Fprintf(r.out, "%-12s %s in %s [%d/%d after %s]\n", e.Status, e.name, e.duration(),
				total-len(queue)-len(running), total, formatMinutes(time.Since(r.began)))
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
