package lease

import "time"

// This file delays a starting service's first lease until a running service has confirmed the records that it loaded.
//
// Each barrier contains the sum of the revisions of its writer's records. A View with a smaller sum is missing a record
// (see loss.go). But a record written after that barrier raises the View's sum, and can hide the loss. A starting service
// has no earlier table to compare with, so only the next barrier of a running service can reveal such a loss.

// maxFirstLeaseDelay limits the delay, because the sums may never match while access changes follow each other without
// a pause.
const maxFirstLeaseDelay = MaxLease

// updateFirstLeaseDelay reports whether this service must still wait for another service's barrier to confirm its
// records. If not, it ends the wait permanently. The caller holds mu.
//
// A waiting service writes no barriers. Otherwise it could become the writer of the shared barriers, and the running
// services would never write their sum. Other starting services would also rely on its unchecked sum.
func (v *View) updateFirstLeaseDelay(now time.Time) (mustWait bool) {
	if v.firstLeaseDeadline.IsZero() {
		return false
	}
	if now.Before(v.firstLeaseDeadline) && v.data.hasUncountedRecords() && v.hasOtherHolder(now) {
		return true
	}

	v.firstLeaseDeadline = time.Time{}
	v.barriers.wakeLoop()
	return false
}

// hasUncountedRecords reports whether d's sum of revisions exceeds the one in the newest barrier that a service has
// written. It is false if that barrier has no sum, as in an early release or after a reported loss, because waiting
// would then reveal nothing.
func (d *viewData) hasUncountedRecords() bool {
	return d.lastServiceSum != 0 && d.lastServiceSum < d.RevisionSum()
}

// hasOtherHolder reports whether another service may still have a lease, and so be about to write a barrier. An earlier
// run of this service doesn't count. The caller holds mu.
func (v *View) hasOtherHolder(now time.Time) bool {
	for _, h := range v.holders {
		if h.Instance != v.Instance() && h.leaseLeftAt(now) > 0 {
			return true
		}
	}
	return false
}
