package main

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const mendAdvice = "mend it, commit, and run make soak ONLY=JOB"

var (
	errNotPassed   = errors.New("not all jobs have passed")
	errUncommitted = errors.New("a release needs all results at one commit, and there are uncommitted changes")
	errSoakFailure = errors.New("an earlier failure blocks the release: " + mendAdvice + ", or excuse it in " + gateFile)
)

// summarizeGate prints the results at a commit, and returns an error unless they are green. Of the whole list it says
// whether the commit can be released.
func (r *runner) summarizeGate(commit string) error {
	counts := r.printResults(r.selected, func(j job) result { return r.history.at(j, commit) })
	r.printSecondTries(func(first result) bool { return first.Commit == commit })
	isBlocked := r.selection.isWhole() && r.printOpenFailures()
	if r.selection.isWhole() {
		defer r.printUnseen()
	}
	fmt.Fprintf(r.out, "%d jobs at %s: %s\n", len(r.selected), commit, formatCounts(counts))
	if r.listOnly {
		fmt.Fprintf(r.out, "they take about %s without builds; %s lacks the CPU time of %d\n",
			formatMinutes(r.estimate(r.selected)), timesFile, r.times.countUnmeasured(r.selected))
	} else {
		fmt.Fprintf(r.out, "this run took %s\n", formatMinutes(time.Since(r.began)))
	}
	switch {
	case counts[passed]+counts[unavailable] < len(r.selected):
		return errNotPassed
	case !r.selection.isWhole():
		fmt.Fprintln(r.out, "these jobs have passed; a release needs all of make verify at one commit")
	case hasUncommittedChanges(commit):
		return errUncommitted
	case isBlocked:
		return errSoakFailure
	case r.isFull:
		fmt.Fprintf(r.out, "all jobs outside the rotation have passed at commit %s\n", commit)
	default:
		fmt.Fprintf(r.out, "all jobs of %s have passed at commit %s\n", gateFile, commit)
	}
	return nil
}

// summarizeSoak prints the state of each job, and returns an error if one has run and is not green. A job for which there
// was no time is no error.
func (r *runner) summarizeSoak() error {
	jobs := r.soakOrder()
	counts := r.printResults(jobs, func(j job) result {
		if failures := r.history.openFailures(j); len(failures) > 0 {
			return failures[len(failures)-1]
		}
		return r.history.last(j)
	})
	r.printSecondTries(func(first result) bool { return first.Started.After(r.began) })
	fmt.Fprintf(r.out, "%d jobs: %s\n", len(jobs), formatCounts(counts))
	if counts[failed] > 0 {
		fmt.Fprintln(r.out, "a failure stands until you", mendAdvice)
	} else if oldest := r.history.lastPass(jobs[0]); oldest.Status != pending {
		fmt.Fprintf(r.out, "each has passed since %s UTC\n", oldest.Started.Format(time.DateTime))
	}
	if counts[passed]+counts[unavailable]+counts[pending] < len(jobs) {
		return errNotPassed
	}
	return nil
}

// printOpenFailures prints the failures of any job that are not mended, and reports whether one of them lacks an excuse.
func (r *runner) printOpenFailures() (isBlocked bool) {
	for _, j := range r.all {
		for _, failure := range r.history.openFailures(j) {
			verdict := "excused"
			if !r.gate.isExcused(failure) {
				verdict = "blocked by"
				isBlocked = true
			}
			fmt.Fprintf(r.out, "%-12s %s, which failed at %s with seed %d\n", verdict, j.name, failure.Commit, failure.Seed)
			fmt.Fprintf(r.out, "%14s %s\n", "", filepath.Join(r.resultsDir, failure.Log))
		}
	}
	return isBlocked
}

// printUnseen says how many jobs outside this run have never passed, so that a green run claims no more than it has seen.
func (r *runner) printUnseen() {
	unseen := 0
	for _, j := range r.all {
		if !slices.Contains(r.selected, j) && r.history.lastPass(j).Status == pending {
			unseen++
		}
	}
	fmt.Fprintf(r.out, "%d of the %d other jobs have no passing result in %s\n", unseen, len(r.all)-len(r.selected), r.resultsDir)
	if unseen > 0 {
		fmt.Fprintln(r.out, "make soak runs those jobs first, and make soak LIST=1 lists them")
	}
}

// printResults prints the results that need attention, or all for a list, and counts them.
func (r *runner) printResults(jobs []job, resultOf func(job) result) map[status]int {
	counts := map[status]int{}
	fmt.Fprintln(r.out)
	for _, j := range jobs {
		res := resultOf(j)
		counts[res.Status]++
		needsAttention := res.Status != passed && res.Status != pending
		switch {
		case !r.listOnly && !needsAttention:
		case res.Status == pending:
			fmt.Fprintf(r.out, "%-12s %s\n", pending, j.name)
		default:
			fmt.Fprintf(r.out, "%-12s %s at %s with seed %d in %s\n", res.Status, j.name, res.Commit, res.Seed, res.duration())
		}
		if needsAttention {
			r.printDetails(res)
		}
	}
	return counts
}

func (r *runner) printSecondTries(isReported func(first result) bool) {
	for _, j := range r.selected {
		for _, first := range r.history.of(j) {
			if first.Status == inconclusive && isReported(first) {
				fmt.Fprintf(r.out, "%-12s %s, because of\n", "second try", j.name)
				r.printDetails(first)
			}
		}
	}
}

func (r *runner) printDetails(res result) {
	for _, detail := range append(slices.Clone(res.Details), filepath.Join(r.resultsDir, res.Log)) {
		fmt.Fprintf(r.out, "%14s %s\n", "", detail)
	}
}

func formatMinutes(d time.Duration) string { return fmt.Sprintf("%.0f min", d.Minutes()) }

func formatCounts(counts map[status]int) string {
	var parts []string
	for _, s := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[s], s))
	}
	return strings.Join(parts, ", ")
}
