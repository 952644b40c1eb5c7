package change

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
)

// writeLockTimeout is the longest time for which a change waits for earlier changes under the same filter.
const writeLockTimeout = time.Second

// Attempt is a change in progress. While it decides, changes of its caller's access are not acknowledged: see Caller.
// It is not safe for concurrent use.
type Attempt struct {
	*storeCore
	caller      Caller
	onWait      func(lease.Holder, time.Duration)
	releaseHold func() // releases the hold on the caller; nil between decisions
	unlock      func() // releases the write lock; nil if none is held
}

// Begin starts an Attempt on records that no View watches. It locks key against other attempts of this process. Call
// End once the Attempt can have no further effect.
func (s *Store) Begin(ctx context.Context, key string) (a *Attempt, err error) {
	done, err := s.core.lockKey(ctx, key)
	if err != nil {
		return nil, err
	}
	if err := s.core.ensureCurrent(ctx); err != nil {
		done()
		return nil, err
	}
	a = s.newAttempt()
	a.unlock = done
	return a, nil
}

func (s *Store) newAttempt() *Attempt {
	a := &Attempt{storeCore: s.core, caller: s.caller, onWait: s.onWait}
	a.holdCaller()
	return a
}

// Caller returns the caller on whose behalf the Attempt decides.
func (a *Attempt) Caller() Caller { return a.caller }

// holdCaller marks a decision as in flight.
func (a *Attempt) holdCaller() {
	if a.releaseHold == nil {
		a.releaseHold = a.view.Hold(a.caller.Key)
	}
}

// releaseCaller marks the last decision as no longer in flight.
func (a *Attempt) releaseCaller() {
	if a.releaseHold != nil {
		a.releaseHold()
		a.releaseHold = nil
	}
}

// End releases the caller, and lets the next Attempt begin.
func (a *Attempt) End() {
	a.releaseCaller()
	a.unlockWrites()
}

// lockWrites serializes the writers of this process that share a filter. The lock is held from the check until the View
// shows the written record. Without it, all but one of many concurrent writers would lose the compare-and-set, some of
// them every time. The lock is only an optimization: the compare-and-set still protects against other processes, and a
// stuck writer delays the others only briefly, which matters most for a revoke. An Attempt holds one such lock at a
// time.
func (a *Attempt) lockWrites(ctx context.Context, filter string) {
	a.unlockWrites()
	if a.releaseHold != nil { // no decision is in flight while we wait
		a.releaseCaller()
		defer a.holdCaller()
	}
	wait, cancel := context.WithTimeout(ctx, writeLockTimeout)
	defer cancel()
	if turn, err := a.lockKey(wait, filter); err == nil {
		a.unlock = turn
	}
}

func (a *Attempt) unlockWrites() {
	if a.unlock != nil {
		a.unlock()
		a.unlock = nil
	}
}

// ensureCurrent makes sure that the View contains every change that has returned: a valid lease guarantees that, and
// otherwise it writes a barrier.
func (h *storeCore) ensureCurrent(ctx context.Context) error {
	if _, held := h.view.Lease(); !held {
		if err := h.barrier(ctx); err != nil {
			return err
		}
	}
	h.allWritersDeduplicate(h.State()) // start the grace period at any change: users are added before members
	return nil
}

// barrier writes a barrier and waits for it, within the write timeout.
func (h *storeCore) barrier(ctx context.Context) error {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	return h.view.Barrier(ctx)
}

// timestamp returns the current time in the precision of records.
func (h *storeCore) timestamp() time.Time { return h.now().UTC().Truncate(time.Millisecond) }

// requireLevel rejects a feature that services of an earlier release would not understand. what is the start of the
// error message, and ends with its verb.
func requireLevel(state access.State, level stream.Level, what string) error {
	if state.Level >= level {
		return nil
	}
	return bus.E(bus.Conflict, "%s a cluster of level %d, and this one has level %d", what, level, state.Level).
		WithHint("unibusctl cluster status")
}
