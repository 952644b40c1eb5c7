package lease

import (
	"context"
	"time"

	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// IsLeaseValid reports whether the lease with the expiry until, as returned by [View.Lease], is still valid. If so, all data
// read from the View since that call to Lease were current.
func (v *View) IsLeaseValid(until time.Time) bool {
	v.mu.RLock()
	givenUp := !until.After(v.releasedUntil)
	v.mu.RUnlock()
	now := v.cfg.Now()
	wall := until.Round(0).Sub(now.Round(0))
	return !givenUp && until.Sub(now) > 0 && wall > 0 && wall < v.cfg.Lease+stream.ClockTolerance
}

func (v *View) leaseLocked() (time.Time, bool) { return v.leaseAt(v.cfg.Now()) }

// leaseAt returns when the lease expires, and whether it is valid at time now. The caller holds mu.
func (v *View) leaseAt(now time.Time) (time.Time, bool) {
	start := v.barriers.confirmedAt
	if start.IsZero() || v.barriers.self.Lease == 0 || v.lossDetector.rollback != nil {
		return time.Time{}, false
	}
	// The monotonic clock stands still while a machine is suspended, and somebody can
	// set the wall clock. So the lease must still run by both clocks.
	mono := now.Sub(start)
	wall := now.Round(0).Sub(start.Round(0))
	held := mono < v.cfg.Lease && wall < v.cfg.Lease && wall > -stream.ClockTolerance
	return start.Add(v.cfg.Lease), held
}

// Fault returns a human-readable reason why the View has no lease, or "" if it has one.
func (v *View) Fault() string {
	v.mu.RLock()
	defer v.mu.RUnlock()
	switch _, held := v.leaseLocked(); {
	case held:
		return ""
	case v.lossDetector.rollback != nil:
		return v.lossDetector.rollback.String()
	case v.outOfService != "":
		return "this node has left service: " + v.outOfService
	}
	return v.fault
}

func (v *View) setFault(why string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.fault = why
}

// dropLease ends the lease at once, because earlier records of the feed may be wrong. The
// caller holds mu.
func (v *View) dropLease(why string) {
	v.barriers.reset()
	v.releasedUntil = v.cfg.Now().Add(v.cfg.Lease)
	v.fault = why
}

// SetOutOfService releases the lease because this node is leaving service for the reason why. The View takes no new lease
// until SetOutOfService is called with "". Writers then no longer wait for this service, even if its server is stopped next.
//
// Other services are notified once all decisions in progress have ended; later decisions find no lease. SetOutOfService does
// not wait for the notification. It may be called repeatedly.
func (v *View) SetOutOfService(why string) {
	v.mu.Lock()
	if (v.outOfService == "") == (why == "") {
		v.outOfService = why
		v.mu.Unlock()
		return
	}
	v.outOfService = why
	v.dropLease("no barrier yet")
	// A boot that has released its lease never gets another, and the barriers of a boot that is out of service claim no
	// lease. Writers wait for neither, so continue under a new boot ID.
	left := v.barriers.self.Boot
	length := v.cfg.Lease
	var open []*pendingAck
	if why != "" {
		length = 0
		open = v.pendingRelease(left)
	}
	v.barriers.switchBoot(newBootID(), length)
	v.wake()
	v.barriers.wakeLoop()
	v.mu.Unlock()
	v.acknowledge(v.holds.markEnforced(open...))
}

// stop releases the lease permanently. The last write of a cancelled request may still be in flight. In that case other
// writers are notified only when it has ended, or else wait for the lease to expire.
func (v *View) stop() {
	v.mu.Lock()
	v.dropLease("stopping")
	v.wake()
	open := v.pendingRelease(v.barriers.self.Boot)
	v.mu.Unlock()
	v.acknowledge(v.holds.markEnforced(open...))
}

// pendingRelease prepares the announcement that the process run with the ID boot has released its lease. The announcement is
// sent after markEnforced is called and all decisions in progress have ended. The caller holds mu.
func (v *View) pendingRelease(boot string) []*pendingAck {
	open := v.holds.pendingFor([]access.Change{{}}, time.Time{}, "")
	open[0].releasedBoot = boot
	return open
}

// announceRelease tells all writers that the process run with the ID boot has released its lease. Call it only when all
// decisions under that lease have ended. It publishes a message, which reaches running writers even if the stream accepts no
// writes, and stores a record for writers that start later.
func announceRelease(v *View, boot string) {
	c := leaseClaim{Instance: v.Instance(), Boot: boot}
	v.mu.RLock()
	level := v.levels.inMetadata
	v.mu.RUnlock()
	err := publishClaim(v.cfg.Conn, c, allInstances)
	if err == nil {
		err = writeBarrier(v.cfg.Conn, c.ownKey(), v.barriers.inbox+".released",
			barrierRecord{V: level, Released: true, Claims: []leaseClaim{c}})
	}
	if err != nil {
		v.log.Warn("the others wait for the end of our lease", "err", err)
	}
}

// WaitReleased returns when no service of a node has a lease, as far as this View
// knows.
func (v *View) WaitReleased(ctx context.Context, node string) error {
	return v.waitUntil(ctx, func() bool {
		for _, h := range v.holders {
			if h.nodeName() == node && h.leaseLeftAt(v.cfg.Now()) > 0 {
				return false
			}
		}
		return true
	})
}
