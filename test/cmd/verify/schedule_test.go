package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// sampleScheduler has two CPUs, and knows a few jobs that take 100 seconds.
func sampleScheduler() scheduler {
	using := func(cpu time.Duration) measurement {
		return measurement{elapsed: 100 * time.Second, cpu: cpu * time.Second}
	}
	return scheduler{cpus: 2, maxJobs: 10, times: timeTable{
		"idle": using(3), "light": using(20), "busy": using(70), "saturating": using(190),
	}}
}

func TestJobsStartWhileTheirCPUUseFits(t *testing.T) {
	for _, c := range []struct {
		job  job
		want int
	}{
		{job{name: "idle"}, 10},
		{job{name: "light"}, 9},
		{job{name: "busy"}, 2},
		{job{name: "saturating"}, 1},
		{job{name: "unmeasured"}, 6},
		{job{name: "idle", isHeavy: true}, 1},
		{job{name: "idle", class: alone}, 1},
		{job{name: "idle", class: fleet}, 2},
		{job{name: "saturating", class: fleet}, 1},
		{job{name: "light", class: timed}, 6},
		{job{name: "unmeasured", class: timed}, 4},
	} {
		queue := []try{{job: c.job}}
		var running []try
		for sampleScheduler().next(queue, running) == 0 {
			running = append(running, queue[0])
		}
		if len(running) != c.want {
			t.Errorf("%d jobs like %+v run together, want %d", len(running), c.job, c.want)
		}
	}
}

func TestOnlyTheFirstJobOfTheRunningClassMayStart(t *testing.T) {
	idle, saturating := try{name: "idle"}, try{name: "saturating"}
	idleTimed, idleAlone := try{name: "idle", class: timed}, try{name: "idle", class: alone}
	for name, c := range map[string]struct {
		queue   []try
		running try
		want    int
	}{
		"other classes are passed over":  {[]try{idleAlone, idleTimed, idle}, idle, 2},
		"a timed job gets no other kind": {[]try{idle, idleAlone}, idleTimed, -1},
		"a busy job is not overtaken":    {[]try{saturating, idle}, idle, -1},
		"other classes get their turn":   {append(slices.Repeat([]try{idleAlone}, 30), idle), idle, -1},
	} {
		if got := sampleScheduler().next(c.queue, []try{c.running}); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestEstimateFollowsTheSchedule(t *testing.T) {
	s := sampleScheduler()
	var jobs []job
	for i, c := range []class{alone, shared, timed, shared, shared, alone} {
		jobs = append(jobs, job{name: fmt.Sprint(i), class: c})
		s.times[fmt.Sprint(i)] = s.times["busy"]
	}

	// Two of the shared jobs run together, and each of the other four by itself.
	if got := s.estimate(jobs); got != 500*time.Second {
		t.Errorf("got %s, want 500 s", got)
	}
}

func TestCPUTimeOfChildProcessesIsRecorded(t *testing.T) {
	s := newSample(t, `func TestBusy(t *testing.T) {
	tier.Long(t)
	child, _ := os.StartProcess("/bin/sh", []string{"sh", "-c", "ulimit -t 3; while :; do :; done"}, &os.ProcAttr{})
	child.Wait()
}`)
	s.expect(runner{}, nil, "")

	h, err := openHistory(filepath.Join(s.root, "results"))
	if err != nil {
		t.Fatal(err)
	}
	defer h.file.Close()                     //nolint:errcheck // it was only read
	if cpu := h.all[0].CPUSeconds; cpu < 2 { // the kernel enforces the limit from samples, which overestimate on a busy machine
		t.Errorf("recorded %.1f CPU seconds, want at least 2", cpu)
	}
}

func TestOnlyOrdinaryJobsRunLight(t *testing.T) {
	for j, want := range map[try]bool{
		{}:                  true,
		{needsDisk: true}:   false,
		{isHeavy: true}:     false,
		{class: timed}:      false,
		secondTry(job{}, 1): false,
	} {
		if got := slices.Contains(new(runner).settings(j), "UNIBUS_LIGHT=1"); got != want {
			t.Errorf("%+v runs light: %t, want %t", j, got, want)
		}
	}
}
