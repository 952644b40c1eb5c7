package lease

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// Decide calls decide with the current state. The result is valid at the moment Decide returns: the lease was held
// throughout, even if the process was paused. Otherwise the error is Unavailable. (A View without leases must have just
// run a barrier.)
//
// From before the decision until release is called, no change of the user's access is acknowledged. So when such a
// change returns, no decision on the old state can still take effect. Call release when the effect of the decision has
// ended. It is never nil, and may be called repeatedly.
func (v *View) Decide(user bus.UserKey, decide func(state access.State) error) (release func(), err error) {
	release = v.Hold(user)
	decided := false
	defer func() {
		if !decided { // also after a panic, which a server survives
			release()
		}
	}()
	err = v.Recheck(decide)
	decided = err == nil
	return release, err
}

// Recheck is Decide without a hold, for a user who is already held or a decision that has no side effect. Callers that
// check one user often may use v.Access instead of the state's Access method, because it is cached until the next
// change.
func (v *View) Recheck(decide func(state access.State) error) error {
	at := v.cfg.Now()
	v.mu.RLock()
	until, _ := v.leaseAt(at)
	state := v.data.At(at, v.levels.confirmedLevel)
	v.mu.RUnlock()
	err := decide(state)
	if v.cfg.Lease != 0 && !v.IsLeaseValid(until) {
		return bus.E(bus.Unavailable, "this node cannot decide now: %s", v.Fault()).WithHint("unibusctl cluster status")
	}
	return err
}

// Lease returns the end of the lease, and whether it still runs. Check it again with
// Lasts after a decision, because the process may have been paused in between. A
// second call of Lease would not do: the View may have a new lease by then, which
// proves nothing about the data that were read under the old one.
func (v *View) Lease() (until time.Time, held bool) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.leaseLocked()
}
