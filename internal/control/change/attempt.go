package change

import (
	"context"
	"time"

	"unibus.internal/internal/control/lease"
)

// writeLockTimeout is the longest time that a change waits in lockWrites for earlier changes by this process.
const writeLockTimeout = time.Second

// Attempt is one try at checking and writing a change on behalf of a caller. While it is checking or writing, a change to the
// caller's own access cannot complete: see Caller. An Attempt is not safe for concurrent use.
type Attempt struct {
	*storeCore
	caller      Caller
	onWait      func(lease.Holder, time.Duration)
	releaseHold func() // releases the hold on the caller; nil between decisions
	unlock      func() // releases the write lock; nil if none is held
}

// Begin starts an Attempt, one try at checking and writing a change, for a record that is not in the lease.View (this
// process's cache of access records). It locks key against other attempts in this process. It also brings the View up
// to date, because permission checks read from it. Call End once the Attempt can have no further effect.
func (s *Store) Begin(ctx context.Context, key string) (a *Attempt, err error) {
	unlock, err := s.core.lockKey(ctx, key)
	if err != nil {
		return nil, err
	}
	if err := s.core.ensureCurrent(ctx); err != nil {
		unlock()
		return nil, err
	}

	a = s.newAttempt()
	a.unlock = unlock
	return a, nil
}

func (s *Store) newAttempt() *Attempt {
	a := &Attempt{storeCore: s.core, caller: s.caller, onWait: s.onWait}
	a.holdCaller()
	return a
}

// Caller returns the caller on whose behalf the change is made.
func (a *Attempt) Caller() Caller { return a.caller }

// holdCaller delays the confirmation of any change to the caller's access until releaseCaller is called: see lease.View.Hold.
func (a *Attempt) holdCaller() {
	if a.releaseHold == nil {
		a.releaseHold = a.view.Hold(a.caller.Key)
	}
}

// releaseCaller undoes holdCaller, so that changes to the caller's access can be confirmed again.
func (a *Attempt) releaseCaller() {
	if a.releaseHold != nil {
		a.releaseHold()
		a.releaseHold = nil
	}
}

// End finishes the Attempt. It unblocks changes to the caller's access, and releases the write lock for the next Attempt.
func (a *Attempt) End() {
	a.releaseCaller()
	a.unlockWrites()
}

// lockWrites waits until no other writer in this process is using the same compare-and-set, which is identified by its
// subject filter. Without taking turns, all but one of many concurrent writers would lose the compare-and-set, some of
// them every time. The lock is held until the View (the cache of access records) shows the written record. An Attempt
// has one such lock at a time.
//
// The lock is only an optimization, because the compare-and-set is what keeps writes safe. So after writeLockTimeout,
// lockWrites returns without the lock, and a stuck writer can't delay an urgent revocation.
func (a *Attempt) lockWrites(ctx context.Context, filter string) {
	a.unlockWrites()

	// While an Attempt makes its decision, it "holds" the caller, which makes any revocation of the caller wait. A
	// revocation shouldn't also wait for this queue, so lift the hold until the function returns.
	if a.releaseHold != nil {
		a.releaseCaller()
		defer a.holdCaller()
	}

	waitCtx, cancel := context.WithTimeout(ctx, writeLockTimeout)
	defer cancel()
	if unlock, err := a.lockKey(waitCtx, filter); err == nil {
		a.unlock = unlock

		// All user records share one compare-and-set across the cluster. If this process wrote them back to back, a
		// writer on another node would never win it, even for a revocation. So leave a gap every writesPerPause writes.
		if filter == allUsersFilter && a.countWrite(filter)%writesPerPause == 0 {
			_ = a.barrier(waitCtx) // a round trip to the stream, used here only to pass the time
		}
	}
}

// countWrite counts a write under the lock of filter, which the caller holds. It returns the number of writes since the
// lock was last free.
func (c *storeCore) countWrite(filter string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keyLocks[filter].writes++
	return c.keyLocks[filter].writes
}

func (a *Attempt) unlockWrites() {
	if a.unlock != nil {
		a.unlock()
		a.unlock = nil
	}
}

// ensureCurrent is called before each change. It makes sure that the View, this process's cache of access records,
// includes every completed change.
func (c *storeCore) ensureCurrent(ctx context.Context) error {
	// While the View has a lease, no change can complete without it. Otherwise catch up, by writing a marker (barrier)
	// to the stream and waiting to read it back.
	if _, held := c.view.Lease(); held {
		return nil
	}
	return c.barrier(ctx)
}

// barrier brings the View up to date by writing a record and waiting to read it back. It gives up after the write timeout.
func (c *storeCore) barrier(ctx context.Context) error {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	return c.view.Barrier(ctx)
}

// timestamp returns the current time as records store it: in UTC, truncated to milliseconds.
func (c *storeCore) timestamp() time.Time { return c.now().UTC().Truncate(time.Millisecond) }
