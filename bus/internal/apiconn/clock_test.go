package apiconn

import (
	"testing"
	"time"
)

// The local clock is corrected only by what a response proves.
func TestClusterClock(t *testing.T) {
	local := time.Date(2027, 1, 31, 12, 0, 0, 500e6, time.UTC)
	second := local.Truncate(time.Second)
	var clock Clock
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
		if got, isFresh := clock.ClusterTime(received, time.Second); got.Sub(received) != step.want || !isFresh {
			t.Errorf("%s is corrected by %s, want %s; fresh: %t", step.what, got.Sub(received), step.want, isFresh)
		}
	}
	if _, isFresh := clock.ClusterTime(local.Add(time.Hour), time.Minute); isFresh {
		t.Error("a reading stays fresh for an hour")
	}
}
