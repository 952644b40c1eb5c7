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

var (
	errNotVerified  = errors.New("not all jobs have passed")
	errOtherCommits = errors.New("a release needs all results at one commit: make verify repeats the outdated ones")
	errUncommitted  = errors.New("a release needs all results at one commit, and there are uncommitted changes")
)

// summarize prints what is not green, and from which commits the results are. It returns an error unless all is green.
// A whole run and a list answer whether the commit can be released, so only its own results count there.
func (r *runner) summarize(jobs []job, commit string) error {
	needsOneCommit := r.isWhole || r.listOnly
	statuses := map[status]int{}
	commits := map[string]int{}
	var tooLong []string
	fmt.Fprintln(r.out)
	for _, j := range jobs {
		last := r.history.last(r.inputOf(j), commit)
		if last.Status.isGreen() && needsOneCommit && last.Commit != commit {
			last.Status = outdated
		}
		statuses[last.Status]++
		if last.Status != pending {
			commits[last.Commit]++
		}
		if !j.soak && last.duration() > maxJobTime {
			tooLong = append(tooLong, fmt.Sprintf("%s (%s)", j.name, last.duration().Round(time.Second)))
		}
		r.printResult(j, last)
	}
	if len(tooLong) > 0 {
		fmt.Fprintf(r.out, "longer than %s, so a part belongs in make soak: %s\n", formatMinutes(maxJobTime), strings.Join(tooLong, ", "))
	}
	if r.server != "" {
		fmt.Fprintf(r.out, "nats-server: %s (%s), whose results are kept apart\n", r.server, r.serverDigest)
	}
	fmt.Fprintf(r.out, "%d jobs with seed %d: %s\n", len(jobs), r.seed, formatCounts(statuses, "%d %s"))
	if len(commits) > 0 {
		fmt.Fprintf(r.out, "commits: %s; the source is at %s\n", formatCounts(commits, "%d at %s"), commit)
	}
	if r.listOnly {
		r.printEstimate(jobs, commit)
	}
	switch {
	case statuses[passed]+statuses[unavailable]+statuses[outdated] < len(jobs):
		return errNotVerified
	case needsOneCommit && hasUncommittedChanges(commit):
		return errUncommitted
	case statuses[outdated] > 0:
		return errOtherCommits
	case r.isWhole:
		fmt.Fprintf(r.out, "all jobs have passed at commit %s\n", commit)
	default:
		fmt.Fprintln(r.out, "these jobs have passed; a release needs all of make verify at one commit")
	}
	return nil
}

func (r *runner) printResult(j job, last result) {
	needsAttention := last.Status != passed && last.Status != outdated && last.Status != pending
	switch {
	case !r.listOnly && !needsAttention:
	case last.Status == pending:
		fmt.Fprintf(r.out, "%-11s %s (%s)\n", pending, j.name, j.area)
	default:
		fmt.Fprintf(r.out, "%-11s %s (%s) at %s in %s\n", last.Status, j.name, j.area, last.Commit, last.duration().Round(time.Second))
	}
	if needsAttention {
		for _, detail := range append(slices.Clone(last.Details), filepath.Join(r.resultsDir, last.Log)) {
			fmt.Fprintf(r.out, "%13s %s\n", "", detail)
		}
	}
}

func (r *runner) printEstimate(jobs []job, commit string) {
	all := r.estimate(jobs, nil)
	fmt.Fprintf(r.out, "time: about %s on %d processors: %s for %d jobs, up to %d at a time",
		formatMinutes(all.total()), r.processors, formatMinutes(all.shared), len(jobs)-all.aloneJobs, r.parallel)
	if all.aloneJobs > 0 {
		fmt.Fprintf(r.out, ", and %s for %d that run alone", formatMinutes(all.alone), all.aloneJobs)
	}
	fmt.Fprintf(r.out, "\n      %d of %d jobs are measured", all.measuredJobs, len(jobs))
	if all.measuredJobs < len(jobs) {
		fmt.Fprintf(r.out, "; each of the others counts as %s, the average over all areas", all.unmeasured.Round(time.Second))
	}
	fmt.Fprintln(r.out)
	if due := r.dueJobs(jobs, commit); len(due) < len(jobs) {
		fmt.Fprintf(r.out, "      %d are left to run, in about %s\n", len(due), formatMinutes(r.estimate(due, nil).total()))
	}
}

func formatMinutes(d time.Duration) string { return fmt.Sprintf("%.0f min", d.Minutes()) }

func formatCounts[K ~string](counts map[K]int, format string) string {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf(format, counts[key], key))
	}
	return strings.Join(parts, ", ")
}
