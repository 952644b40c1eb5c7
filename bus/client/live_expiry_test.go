package client

import (
	"testing"
	"time"
)

// The local clock is corrected only by what a response proves.
func TestClusterClock(t *testing.T) {
	local := time.Date(2027, 1, 31, 12, 0, 0, 500e6, time.UTC)
	second := local.Truncate(time.Second)
	var clock clusterClock
	for _, step := range []struct {
		what              string
		ahead, took, want time.Duration
	}{
		{"a right clock", 0, 100 * time.Millisecond, 0},
		{"a slow clock", 30 * time.Second, 100 * time.Millisecond, 29400 * time.Millisecond},
		{"a slow response", 30 * time.Second, 40 * time.Second, 29400 * time.Millisecond},
		{"a fast clock", -30 * time.Second, 100 * time.Millisecond, -29500 * time.Millisecond},
		{"a clock that was corrected", 0, 100 * time.Millisecond, 0},
	} {
		received := local.Add(step.took)
		clock.record(second.Add(step.ahead), local, received)
		if got, isFresh := clock.clusterTime(received, time.Second); got.Sub(received) != step.want || !isFresh {
			t.Errorf("%s is corrected by %s, want %s; fresh: %t", step.what, got.Sub(received), step.want, isFresh)
		}
	}
	if _, isFresh := clock.clusterTime(local.Add(time.Hour), time.Minute); isFresh {
		t.Error("a reading stays fresh for an hour")
	}
}

// A message that arrives right after a pause counts as having waited since the pause began. No other message does.
func TestPauseDetector(t *testing.T) {
	start := time.Now().Round(0)
	var p pauseDetector
	for _, step := range [][2]time.Duration{{0, 0}, {5, 5}, {11, 11}, {100, 11}, {104, 11}, {105, 105}, {110, 110}} {
		if got := p.earliestArrival(start.Add(step[0] * time.Second)).Sub(start); got != step[1]*time.Second {
			t.Errorf("a request that is read at %d s has arrived at %s, want %d s", step[0], got, step[1])
		}
	}
}
