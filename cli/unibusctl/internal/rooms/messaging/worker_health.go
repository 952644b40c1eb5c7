package messaging

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/supervisor"
)

const (
	// maxMissingTools is how many different jobs in a row may miss a tool before the worker suspects its machine.
	maxMissingTools = 5
	// maxSuspicionPause limits the pause after each further job that misses a tool. It is short, because the jobs may be at fault
	// after all, and good ones wait behind them.
	maxSuspicionPause = 10 * time.Second
)

var errMissingTools = fmt.Errorf("this worker is slowing down, because %d jobs in a row failed with a missing or "+
	"non-executable program", maxMissingTools)

// workerHealth keeps a worker from taking jobs while it would fail every job. It is safe for concurrent use.
type workerHealth struct {
	command *forward.Forwarder
	now     func() time.Time

	mu           sync.Mutex
	cannotStart  bool            // the last attempt to start a process has failed
	missingTools map[uint64]bool // the jobs that have ended with 126 or 127 since any other result
	pause        time.Duration
	pausedUntil  time.Time
}

// record takes note of one run of the command.
func (h *workerHealth) record(seq uint64, failure error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch code := exitCodeOf(failure); {
	case errors.As(failure, new(*supervisor.StartError)):
		h.cannotStart = true
	case code != exitNotFound && code != exitNotExecutable:
		h.missingTools = nil
		h.pause = 0
		h.pausedUntil = time.Time{}
	case !h.missingTools[seq]:
		if h.missingTools == nil {
			h.missingTools = map[uint64]bool{}
		}
		h.missingTools[seq] = true
		if len(h.missingTools) >= maxMissingTools {
			h.pause = min(max(2*h.pause, time.Second), maxSuspicionPause)
			h.pausedUntil = h.now().Add(h.pause)
		}
	}
}

// diagnose returns an error if the command itself cannot be run. It takes note if no process can be started.
func (h *workerHealth) diagnose(ctx context.Context) error {
	if err := h.check(ctx); !errors.As(err, new(*supervisor.StartError)) {
		return err
	}
	return nil
}

func (h *workerHealth) check(ctx context.Context) error {
	err := h.command.Check(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cannotStart = errors.As(err, new(*supervisor.StartError))
	return err
}

// checkReady is client.ConsumeCallbacks.CheckReady.
func (h *workerHealth) checkReady(ctx context.Context) error {
	h.mu.Lock()
	cannotStart := h.cannotStart
	isPaused := h.now().Before(h.pausedUntil)
	h.mu.Unlock()
	if isPaused {
		return errMissingTools
	}
	if !cannotStart {
		return nil
	}
	if err := h.check(ctx); errors.As(err, new(*supervisor.StartError)) {
		return fmt.Errorf("this worker takes no jobs, because %w", err)
	}
	return nil
}
