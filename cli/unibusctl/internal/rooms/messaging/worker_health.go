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
	// maxMissingTools is how many different jobs in a row may fail with a missing program before the worker suspects
	// its host.
	maxMissingTools = 5
	// maxSuspicionPause limits the pause after each further job that fails with a missing program. It is short, because
	// the jobs may be at fault after all, and good ones wait behind them.
	maxSuspicionPause = 10 * time.Second
)

var errMissingTools = fmt.Errorf("this worker is slowing down, because %d jobs in a row failed with a missing or "+
	"non-executable program", maxMissingTools)

// workerHealth keeps a worker from taking jobs while it would fail every job. It is safe for concurrent use.
type workerHealth struct {
	command *forward.Forwarder
	now     func() time.Time

	mu              sync.Mutex
	cannotStart     bool            // the last attempt to start a process has failed
	missingToolJobs map[uint64]bool // jobs in a row that have exited with code 126 or 127, by sequence number
	pause           time.Duration
	pausedUntil     time.Time
}

// record updates the worker's health with the result of running the command for job seq. If the process couldn't be
// started at all, the worker stops taking jobs until that works again. If many different jobs in a row fail with a
// missing or non-executable program, the host is probably at fault, so the worker pauses for increasing periods.
func (h *workerHealth) record(seq uint64, failure error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	switch code := exitCodeOf(failure); {
	case errors.As(failure, new(*supervisor.StartError)):
		h.cannotStart = true
	case code != exitNotFound && code != exitNotExecutable:
		// Any other result, including success, ends the series.
		h.missingToolJobs = nil
		h.pause = 0
		h.pausedUntil = time.Time{}
	case !h.missingToolJobs[seq]:
		if h.missingToolJobs == nil {
			h.missingToolJobs = map[uint64]bool{}
		}
		h.missingToolJobs[seq] = true
		if len(h.missingToolJobs) >= maxMissingTools {
			h.pause = min(max(2*h.pause, time.Second), maxSuspicionPause)
			h.pausedUntil = h.now().Add(h.pause)
		}
	}
}

// diagnose returns an error if the command itself cannot be run. If no process at all can be started, that isn't the
// command's fault, so it only records this in h and returns nil.
func (h *workerHealth) diagnose(ctx context.Context) error {
	if err := h.check(ctx); !errors.As(err, new(*supervisor.StartError)) {
		return err
	}
	return nil
}

// check tests whether the command can be run, and records whether starting a process failed.
func (h *workerHealth) check(ctx context.Context) error {
	err := h.command.Check(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cannotStart = errors.As(err, new(*supervisor.StartError))
	return err
}

// checkReady returns an error if the worker shouldn't take a job now, because it is pausing after repeated failures or
// can't start processes.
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

	// The last attempt to start a process failed, so check whether that is still the case.
	if err := h.check(ctx); errors.As(err, new(*supervisor.StartError)) {
		return fmt.Errorf("this worker takes no jobs, because %w", err)
	}
	return nil
}
