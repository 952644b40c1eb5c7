package main

import (
	"fmt"
	"time"
)

// budgetCPUs is the size of the machine for which the budgets are set.
const budgetCPUs = 2

// budget limits how long a make target may take. make check enforces it.
type budget struct {
	target  string
	total   time.Duration
	reserve time.Duration // the part of total that is left for builds and second tries
	advice  string        // what to do if the jobs don't fit
}

var (
	gateBudget = budget{
		target: "make verify", total: 60 * time.Minute, reserve: 6 * time.Minute,
		advice: "remove a job from " + gateFile,
	}
	fullBudget = budget{
		target: "make test-full", total: 8 * time.Hour, reserve: 20 * time.Minute,
		advice: "shorten or merge tests, or mark one that repeats another with tier.Rotation",
	}
)

// check returns an error if the jobs are expected to take too long.
func (b budget) check(jobs []job, times timeTable) error {
	needed := scheduler{times: times, cpus: budgetCPUs, maxJobs: maxJobsPerCPU * budgetCPUs}.estimate(jobs)
	if excess := needed + b.reserve - b.total; excess > 0 {
		return fmt.Errorf("%s is %s over its budget of %s, of which builds and second tries get %s: %s",
			b.target, excess.Round(time.Second), formatMinutes(b.total), formatMinutes(b.reserve), b.advice)
	}
	return nil
}
