package main

import (
	"cmp"
	"slices"
	"time"
)

// CPU use is in thousandths of a core.
const (
	oneCore = 1000

	// sharedLoad is how much of each CPU the running jobs may use on average. The rest absorbs their bursts.
	sharedLoad = 900
	// timedLoad is the same limit for jobs that check promised times, which only hold on a host that is mostly idle.
	timedLoad = 600

	// maxJobsPerCPU limits the memory that idle clusters use.
	maxJobsPerCPU = 5

	// maxFleetJobs limits how many scenarios boot their systems at once.
	maxFleetJobs = 2

	// maxOvertaken is how many jobs of other classes may be kept waiting. A soak orders its jobs by their last pass and
	// stops at a time limit, so without this bound it could spend every night on one class.
	maxOvertaken = 20
)

// class says which jobs may run together: only those of the same class.
type class int

const (
	shared class = iota
	timed
	fleet
	alone // runs with no other job, even of this class
)

// scheduler decides when each job starts, from the CPU time that it used when it was last measured. Most jobs wait for
// elections and expiries, so many of them fit on one CPU.
//
// Averages hide bursts, so test/cluster also checks the actual load before it lets a test begin.
type scheduler struct {
	times   timeTable
	cpus    int
	maxJobs int
}

// load returns the CPU use to reserve for a job.
func (s scheduler) load(j job) int {
	load := s.times.of(j).load()
	if j.isHeavy {
		return max(load, oneCore)
	}
	return load
}

// next returns the index in queue of the try that may start now, or -1 if there is none.
func (s scheduler) next(queue, running []try) int {
	if len(queue) > 0 && len(running) == 0 {
		return 0
	}
	if len(queue) == 0 || len(running) >= s.maxJobs || running[0].class == alone {
		return -1
	}
	if running[0].class == fleet && len(running) >= maxFleetJobs {
		return -1
	}

	// Consider only the first try of the running class. If lighter ones could overtake it, a heavy job would never start.
	i := slices.IndexFunc(queue, func(t try) bool { return t.class == running[0].class })
	if i < 0 || i > maxOvertaken {
		return -1
	}

	free := s.cpus * sharedLoad
	if running[0].class == timed {
		free = s.cpus * timedLoad
	}
	for _, t := range running {
		free -= s.load(t.job)
	}
	if s.load(queue[i].job) > free {
		return -1
	}
	return i
}

// order sorts jobs so that they finish soonest: by class, and the longest first, so that none is left running at the end.
func (s scheduler) order(jobs []job) []job {
	return slices.SortedStableFunc(slices.Values(jobs), func(a, b job) int {
		return cmp.Or(cmp.Compare(a.class, b.class), cmp.Compare(s.times.of(b).elapsed, s.times.of(a).elapsed))
	})
}

// estimate returns how long the jobs take, by simulating a run in which each needs its measured time.
func (s scheduler) estimate(jobs []job) time.Duration {
	var queue, running []try
	for _, j := range s.order(jobs) {
		queue = append(queue, try{job: j})
	}

	var now time.Duration
	endsAt := map[string]time.Duration{}
	for len(queue)+len(running) > 0 {
		if i := s.next(queue, running); i >= 0 {
			endsAt[queue[i].name] = now + s.times.of(queue[i].job).elapsed
			running = append(running, queue[i])
			queue = slices.Delete(queue, i, i+1)
			continue
		}

		// Nothing more fits, so skip to the moment when the next job ends.
		slices.SortStableFunc(running, func(a, b try) int { return cmp.Compare(endsAt[a.name], endsAt[b.name]) })
		now = endsAt[running[0].name]
		running = running[1:]
	}
	return now
}
