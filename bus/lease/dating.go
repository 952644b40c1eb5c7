package lease

import (
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// barrierDater converts the timestamps of barrier records to this process's monotonic clock, so that a later clock step
// neither ends a lease early nor prolongs it. View.mu guards it.
//
// The timestamps come from the stream leader, whose clock may be wrong. Dating a barrier too early would confirm a change
// while a service still uses the old state, whereas dating it too late only makes the writer wait. A doubtful barrier
// therefore counts as written just now.
type barrierDater struct {
	// Every record after provenSeq, this View's newest own barrier, was stored after provenAt.
	provenSeq uint64
	provenAt  time.Time
	isSkewed  bool // an impossible timestamp has arrived since then

	undated []loadedBarrier
}

// loadedBarrier is a barrier with a future timestamp that was found while loading the stream. It stays in the stream until
// that time, so it must not count as new at every load. It gets the time of the next record that is not in the future.
type loadedBarrier struct {
	barrierRecord
	stored stream.Record
}

func isFromFuture(r stream.Record, now time.Time) bool { return r.At.Sub(now) > stream.ClockTolerance }

// date returns when r was stored.
func (d *barrierDater) date(r stream.Record, now time.Time) time.Time {
	age := now.Sub(r.At)
	isNew := r.Revision > d.provenSeq
	if isNew && !d.provenAt.IsZero() && age > now.Sub(d.provenAt)+stream.ClockTolerance {
		d.isSkewed = true
	}
	if isFromFuture(r, now) || (isNew && d.isSkewed) {
		return now
	}
	return now.Add(-age)
}

// addClaims records the leases that barrier b claims. The caller holds mu.
func (v *View) addClaims(b barrierRecord, r stream.Record, loading bool) {
	now := v.cfg.Now()
	if loading && isFromFuture(r, now) {
		if r.Revision > v.dater.provenSeq { // otherwise an earlier feed has dated it
			v.dater.undated = append(v.dater.undated, loadedBarrier{b, r})
		}
		return
	}
	r.At = v.dater.date(r, now)
	if !loading && !v.dater.provenAt.IsZero() { // the arrival is a bound that needs no trust, and only costs the lag of the feed
		r.At = now
	} else {
		v.loadedAt = now
	}
	v.holders.addBarrier(b, r, loading)
}

// dateLoadedBarriers records the leases of the undated barriers, which were stored no later than at. The caller holds mu.
func (v *View) dateLoadedBarriers(at time.Time) {
	for _, b := range v.dater.undated {
		b.stored.At = at
		v.holders.addBarrier(b.barrierRecord, b.stored, true)
	}
	v.dater.undated = nil
}

// HiddenLeasesEnd reports whether a wrong clock may have hidden a lease from this View when the servers sent lists, and when
// any such lease ends. A writer must then wait until end, and check the connections again.
//
// A View that has just loaded the stream cannot tell an old barrier from one that was stored before a clock jumped. However, a
// lease also ends by the wall clock of its own node. If every node agrees with the clock by which the View judged the barriers,
// a lease that looked expired has really ended.
func (v *View) HiddenLeasesEnd(lists sys.ConnectionLists) (end time.Time, mayExist bool) {
	v.mu.RLock()
	loadedAt := v.loadedAt
	v.mu.RUnlock()
	end = loadedAt.Add(MaxLease + ProofMargin)
	if !lists.Began.Before(end) {
		return end, false
	}
	// These bounds are monotonic, so a correction of our own clock since the load also counts as a disagreement.
	earliest := lists.Began.Sub(loadedAt) - stream.ClockTolerance
	latest := v.cfg.Now().Sub(loadedAt) + stream.ClockTolerance
	for _, l := range lists.Whole {
		if sent := l.Time.Sub(loadedAt); sent < earliest || sent > latest {
			return end, true
		}
	}
	return end, false
}
