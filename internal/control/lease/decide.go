package lease

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// Decide calls decide with the current state to make an access decision about user. It returns a bus.Unavailable error
// unless the View had a lease, which guarantees that the state is up to date, throughout the call, even if the process
// was paused. The result is therefore valid when Decide returns. (For a View configured without a lease, the caller
// must have just called Barrier.)
//
// Until release is called, the View acknowledges no change to the user's access. So once the call that made such a
// change returns, no decision based on the old state can still take effect. Call release when the effect of the
// decision has ended. release is never nil, and may be called repeatedly.
func (v *View) Decide(user bus.UserKey, decide func(state access.State) error) (release func(), err error) {
	release = v.Hold(user) // delays the acknowledgement of changes to the user
	decided := false
	defer func() {
		if !decided { // release after an error, and also after a panic, which a server survives
			release()
		}
	}()

	err = v.Recheck(decide)
	decided = err == nil
	return release, err
}

// Recheck calls decide with the current state. It returns a bus.Unavailable error unless the View had a lease, which
// guarantees that the state is up to date, throughout the call. Unlike Decide, it doesn't delay the acknowledgement of
// changes. Use it if [View.Hold] is already in effect for the user, or if the decision has no side effect.
//
// Callers that check one user often may use v.Access instead of the state's Access method, because it is cached until
// the next change.
func (v *View) Recheck(decide func(state access.State) error) error {
	now := v.cfg.Now()
	v.mu.RLock()
	leaseExpiry, _ := v.leaseAt(now)
	state := v.data.At(now, v.levels.confirmedLevel)
	v.mu.RUnlock()

	err := decide(state)

	// Check the lease afterwards, in case the process was paused during the decision. cfg.Lease is 0 for a View that is
	// configured without a lease.
	if v.cfg.Lease != 0 && !v.IsLeaseValid(leaseExpiry) {
		return bus.E(bus.Unavailable, "this node cannot decide now: %s", v.Fault()).
			WithReason(bus.ReasonNoQuorum).WithHint("unibusctl cluster status")
	}
	return err
}

// Lease returns when the View's lease expires, and whether the lease is valid now. After a decision, pass until to
// [View.IsLeaseValid], because the process may have been paused in between. Calling Lease again is not enough: the View may
// have a new lease by then, which says nothing about data read under the old one.
func (v *View) Lease() (until time.Time, held bool) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.leaseLocked()
}
