package lease

import (
	"context"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// IsLeaseValid reports whether the lease with the given expiry, as returned by [View.Lease], is still valid. If so, all
// data read from the View since that call to Lease were current.
func (v *View) IsLeaseValid(expiry time.Time) bool {
	v.mu.RLock()
	isReleased := !expiry.After(v.releasedUntil) // leases that expire by releasedUntil were given up early
	v.mu.RUnlock()

	// The lease must be valid by both the monotonic and the wall clock, which Round(0) selects. If more than a whole
	// lease is left, the wall clock has been set back.
	now := v.cfg.Now()
	wallLeft := expiry.Round(0).Sub(now.Round(0))
	return !isReleased && expiry.Sub(now) > 0 && wallLeft > 0 && wallLeft < v.cfg.Lease+stream.ClockTolerance
}

func (v *View) leaseLocked() (time.Time, bool) { return v.leaseAt(v.cfg.Now()) }

// leaseAt returns when the lease expires, and whether it is valid at time now. The caller holds mu.
func (v *View) leaseAt(now time.Time) (time.Time, bool) {
	// The lease starts with the newest barrier (renewal record) that this process wrote and has read back. There is no
	// lease before the first one, while the process claims none, or if the stream has lost records (a rollback).
	start := v.barriers.confirmedAt
	if start.IsZero() || v.barriers.self.Lease == 0 || v.lossDetector.rollback != nil {
		return time.Time{}, false
	}
	// The monotonic clock stands still while a host is suspended, and somebody can set the wall clock. So the lease
	// must be valid by both clocks. Round(0) strips the monotonic reading.
	monotonicAge := now.Sub(start)
	wallAge := now.Round(0).Sub(start.Round(0))
	held := monotonicAge < v.cfg.Lease && wallAge < v.cfg.Lease && wallAge > -stream.ClockTolerance
	return start.Add(v.cfg.Lease), held
}

// Fault returns a human-readable reason why the View has no lease, or "" if it has one.
func (v *View) Fault() string {
	v.mu.RLock()
	defer v.mu.RUnlock()
	switch _, held := v.leaseLocked(); {
	case held:
		return ""
	case v.lossDetector.rollback != nil: // the stream has lost records that a service had seen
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

// dropLease gives up the lease immediately, for example because records that the consumer has already delivered may be
// wrong. The caller holds mu.
func (v *View) dropLease(why string) {
	v.barriers.reset()
	v.releasedUntil = v.cfg.Now().Add(v.cfg.Lease)
	v.fault = why
}

// SetOutOfService takes this service out of service for the given reason, or puts it back if reason is "". It may be
// called repeatedly.
//
// Writers of access changes wait for every service that holds a lease. So on leaving, the View releases its lease and
// takes no new one. Writers then don't wait for this service, even if its server is stopped next. The release is
// announced once all access decisions in progress have finished, and SetOutOfService doesn't wait for that.
func (v *View) SetOutOfService(reason string) {
	v.mu.Lock()

	// If the old and the new reason are both empty or both set, the state stays the same.
	if (v.outOfService == "") == (reason == "") {
		v.outOfService = reason
		v.mu.Unlock()
		return
	}

	// The service is leaving or returning. Either way it has no lease now. The text is the reason that is reported
	// after a return, until a renewal (a barrier) succeeds.
	v.outOfService = reason
	v.dropLease("no barrier yet")
	// Continue under a new boot ID, the name by which writers know this process. The old ID can't get another lease,
	// because writers stop waiting for an ID for good once it has released its lease or claimed none.
	oldBoot := v.barriers.self.Boot
	leaseLength := v.cfg.Lease
	var release []*pendingAck
	if reason != "" { // leaving
		leaseLength = 0
		release = v.pendingRelease(oldBoot)
	}
	v.barriers.switchBoot(newBootID(), leaseLength)
	v.wake()
	v.barriers.wakeLoop()
	v.mu.Unlock()

	// If leaving, announce the release. markReady returns it if no access decision is in progress. Otherwise it is sent
	// when the last of them finishes.
	v.sendToWriters(v.holds.markReady(release...))
}

// stop gives up the lease for good, because the process is shutting down. It also announces that, so that writers of
// access changes needn't wait for the lease to expire.
//
// An access decision that began under the lease, such as a login, may still be running. The announcement must not go
// out before all such decisions have finished.
func (v *View) stop() {
	v.mu.Lock()
	v.dropLease("stopping")
	v.wake()
	release := v.pendingRelease(v.barriers.self.Boot) // the announcement, not sent yet
	v.mu.Unlock()

	// markReady returns the announcement if no decision is running, and it is sent at once. Otherwise it is sent when
	// the last decision finishes.
	v.sendToWriters(v.holds.markReady(release...))
}

// pendingRelease prepares the announcement that the process run with the ID boot has released its lease. The
// announcement is sent after markReady is called and all decisions in progress have finished. The caller holds mu.
func (v *View) pendingRelease(boot string) []*pendingAck {
	// An empty change concerns no particular user, so it waits for all decisions.
	announcement := v.holds.pendingFor([]access.Change{{}}, time.Time{}, "")
	announcement[0].releasedBoot = boot
	return announcement
}

// announceRelease tells all writers that the process run with the ID boot has released its lease. Call it only when all
// decisions under that lease have finished. It publishes a message, which reaches running writers even if the stream
// accepts no writes, and stores a record for writers that start later. Writers are the processes that change access
// records; they wait for every lease holder.
func (v *View) announceRelease(boot string) error {
	claim := leaseClaim{Instance: v.Instance(), Boot: boot} // a claim without a lease duration means a release
	v.mu.RLock()
	level := v.levels.inMetadata // the storage format level at which barrier records are written
	v.mu.RUnlock()

	if err := publishClaim(v.cfg.Conn, claim, allInstances); err != nil {
		return err
	}
	release := barrierRecord{V: level, Released: true, Claims: []leaseClaim{claim}}
	return writeBarrier(v.cfg.Conn, claim.ownKey(), v.barriers.inbox+".released", release)
}

// WaitReleased blocks until no service on node has a lease, as far as this View knows, or ctx is canceled.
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
