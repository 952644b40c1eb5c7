package cluster

import (
	"slices"
	"testing"

	"unibus.internal/test/tier"
)

func TestRepeatAfterStall(t *testing.T) {
	noLease := Result{Code: 3, Stderr: "no barrier within the lease"}
	for _, row := range []struct {
		name       string
		results    []Result
		deadServer bool
		timed      string
		wantRuns   int
	}{
		{name: "success", results: []Result{{}}, wantRuns: 1},
		{name: "a stall that passes", results: []Result{noLease, {}}, wantRuns: 2},
		{name: "a fault that lasts", results: slices.Repeat([]Result{noLease}, 1+maxRepeats), wantRuns: 1 + maxRepeats},
		{name: "another error", results: []Result{{Code: 3, Stderr: "connection refused"}}, wantRuns: 1},
		{name: "part of a result", results: []Result{{Code: 3, Stdout: "added", Stderr: noLease.Stderr}}, wantRuns: 1},
		{name: "a server is down", results: []Result{noLease}, deadServer: true, wantRuns: 1},
		{name: "times are judged", results: []Result{noLease}, timed: "1", wantRuns: 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Setenv(tier.TimedEnv, row.timed)
			c := &Cluster{Layout: &Layout{}, sharedState: &sharedState{}, t: t}
			if row.deadServer {
				c.Ports = make([]Ports, 1)
			}
			runs := 0
			got := c.RepeatAfterStall(func() Result { runs++; return row.results[runs-1] }, Result.hadNoLease)
			if runs != row.wantRuns || got.Code != row.results[runs-1].Code {
				t.Errorf("%d runs and exit code %d, want %d runs and the last result", runs, got.Code, row.wantRuns)
			}
		})
	}
}
