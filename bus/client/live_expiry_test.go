package client

import (
	"testing"
	"time"
)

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
