package messaging

import (
	"os/exec"
	"testing"
	"time"
)

// A worker slows down when many different jobs miss a tool, and not for one job, however often that fails.
func TestWorkerSlowsDownWhenToolsAreMissing(t *testing.T) {
	notFound := exec.CommandContext(t.Context(), "/bin/sh", "-c", "exit 127").Run()
	now := time.Now()
	h := &workerHealth{now: func() time.Time { return now }}
	wantReady := func(when string, want bool) {
		t.Helper()
		if err := h.checkReady(t.Context()); (err == nil) != want {
			t.Errorf("%s: %v", when, err)
		}
	}
	for _, seq := range []uint64{1, 1, 1, 1, 1, 2, 3, 4} {
		h.record(seq, notFound)
	}
	wantReady("after four jobs", true)
	h.record(5, notFound)
	wantReady("after five jobs", false)
	for seq := range uint64(100) {
		h.record(seq, notFound)
	}
	now = now.Add(9 * time.Second)
	wantReady("within the longest pause", false)
	now = now.Add(time.Second)
	wantReady("after the longest pause", true)
	h.record(200, notFound)
	h.record(201, nil)
	h.record(202, notFound)
	wantReady("after a success", true)
}
