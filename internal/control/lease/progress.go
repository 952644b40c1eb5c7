package lease

import (
	"context"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file distinguishes a View that is busy loading from one that has no quorum.

const (
	// recordTimeout is how long a CLI command keeps waiting for its View to load after each record arrives. Only a quorum can
	// create a consumer, so a record shows that the cluster had one a moment ago.
	recordTimeout = 5 * time.Second
	// openTimePerKey is the time that a busy server may need for each key, before its consumer
	// delivers the first record.
	openTimePerKey = 20 * time.Microsecond
	// maxLoads is the number of attempts to load the stream that may extend the load deadline. It is enough to try every
	// replica.
	maxLoads = 3 * stream.Replicas
)

// loadProgress tracks a View's progress in loading the stream. View.mu guards it.
type loadProgress struct {
	loads         int
	loaded, total uint64    // records of the load that is in flight; total is 0 if there is none
	gaveUp        bool      // another load will not help
	deadline      time.Time // keep waiting until this time, by the real clock
}

// extend moves the load deadline to at least the given duration from now, unless the View has given up or has used up
// its attempts.
func (p *loadProgress) extend(by time.Duration) {
	if until := time.Now().Add(by); !p.gaveUp && p.loads <= maxLoads && until.After(p.deadline) {
		p.deadline = until
	}
}

// LoadProgress returns the number of records loaded so far and the total to load. Both are 0 unless the View is loading.
func (v *View) LoadProgress() (loaded, total uint64) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.progress.loaded, v.progress.total
}

// updateProgress records how many records have been loaded and how many are pending, and extends the load deadline. A
// loaded count of 0 marks the start of a new attempt.
func (v *View) updateProgress(loaded, pending uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if loaded == 0 {
		v.progress.loads++
	}
	v.progress.loaded = loaded
	v.progress.total = loaded + pending
	v.progress.extend(recordTimeout)
}

// WithLoadDeadline is like context.WithDeadline, but extends the deadline while the View is receiving records. Use it
// to wait for the View's first Barrier: a large or busy cluster gets the time that it needs, and one without a quorum
// gets no extension. onExtend, if not nil, is called at each extension, but never after cancel has returned.
func (v *View) WithLoadDeadline(ctx context.Context, deadline time.Time, onExtend func()) (_ context.Context, cancel context.CancelFunc) {
	ctx, cancelCause := context.WithCancelCause(ctx)
	done := make(chan struct{})

	go func() {
		defer close(done)

		// Each time the deadline passes, check whether the load has extended it.
		for tick.Pause(ctx, time.Until(deadline)) == nil {
			v.mu.RLock()
			deadline = v.progress.deadline
			v.mu.RUnlock()
			if time.Until(deadline) <= 0 {
				cancelCause(context.DeadlineExceeded)
			} else if onExtend != nil {
				onExtend()
			}
		}
	}()

	return ctx, func() { cancelCause(nil); <-done }
}
