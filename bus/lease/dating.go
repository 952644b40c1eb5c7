package lease

import (
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// barrierDater converts the timestamps of barrier records to this process's monotonic clock, so that a later clock step
// neither shortens a lease nor prolongs it. View.mu guards it.
//
// The timestamps come from the stream leader, whose clock may be wrong. Dating a barrier too early would confirm a
// change while a service still uses the old state, whereas dating it too late only makes the writer wait. A doubtful
// barrier therefore counts as written just now.
type barrierDater struct {
	// confirmedSeq and confirmedAt are the sequence and start time of this View's newest barrier. Every later record
	// was stored after confirmedAt.
	confirmedSeq uint64
	confirmedAt  time.Time
	isSkewed     bool // an impossible timestamp has arrived since then

	undated []loadedBarrier
}

// loadedBarrier is a barrier with a future timestamp that was found while loading the stream. It stays in the stream until
// that time, so it must not count as new at every load. It gets the time of the next record that is not in the future.
type loadedBarrier struct {
	barrierRecord
	stored stream.Record
}

func isFromFuture(r stream.Record, now time.Time) bool { return r.At.Sub(now) > stream.ClockTolerance }

// localTime converts the timestamp of r, a barrier record that claims a lease, from the stream leader's clock to this
// process's clock. If the timestamp can't be trusted, it returns now. That is the safe choice: the lease then seems to
// last longer, which only makes writers wait longer.
func (d *barrierDater) localTime(r stream.Record, now time.Time) time.Time {
	age := now.Sub(r.At)
	isNew := r.Revision > d.confirmedSeq

	// confirmedSeq and confirmedAt are the sequence and time of this View's own last barrier. A later record can't be
	// older than that. If it seems to be, the stream's clock is wrong.
	if isNew && !d.confirmedAt.IsZero() && age > now.Sub(d.confirmedAt)+stream.ClockTolerance {
		d.isSkewed = true
	}

	if isFromFuture(r, now) || (isNew && d.isSkewed) {
		return now
	}
	return now.Add(-age)
}

// addClaims records the leases that other services claim in b, a barrier record that was decoded from r. A lease runs
// from when its barrier was stored, so addClaims first works out that time by this process's clock. loading is true
// while the stream's existing records are being read. The caller holds mu.
func (v *View) addClaims(b barrierRecord, r stream.Record, loading bool) {
	now := v.cfg.Now()

	// A loaded barrier with a timestamp in the future can't be dated yet. Put it aside until the next record with a
	// plausible timestamp, unless it was already dated when the stream was read before.
	if loading && isFromFuture(r, now) {
		if r.Revision > v.dater.confirmedSeq {
			v.dater.undated = append(v.dater.undated, loadedBarrier{b, r})
		}
		return
	}

	r.At = v.dater.localTime(r, now)

	// For a live record, prefer the arrival time to the converted timestamp, once this View has confirmed a barrier of
	// its own. The arrival time trusts no other clock, and is late only by the consumer's lag.
	if !loading && !v.dater.confirmedAt.IsZero() {
		r.At = now
	} else {
		v.loadedAt = now // the View had to rely on a timestamp: see HiddenLeasesEnd
	}
	v.holders.addBarrier(b, r, loading)
}

// dateLoadedBarriers records the leases of the undated barriers, which were stored no later than at. The caller holds mu.
func (v *View) dateLoadedBarriers(at time.Time) {
	for _, b := range v.dater.undated {
		b.stored.At = at
		v.holders.addBarrier(b.barrierRecord, b.stored, true /* loading */)
	}
	v.dater.undated = nil
}

// HiddenLeasesEnd reports whether a wrong clock may have made this View overlook another service's lease, and when any
// such lease expires. If so, a writer must wait until end, and check the connections again. lists are the servers'
// connection lists, which include each server's time.
//
// Services claim leases in barrier records. A View that has just loaded the stream has only their timestamps to go by,
// and can't tell an old barrier from a recent one that was stored before a clock jumped. However, a lease also expires
// by the wall clock of its own node. So if every node agrees with the View's clock, a lease that looked expired really
// has expired.
func (v *View) HiddenLeasesEnd(lists sys.ConnectionLists) (end time.Time, mayExist bool) {
	v.mu.RLock()
	loadedAt := v.loadedAt
	v.mu.RUnlock()

	// If the lists were requested more than the longest lease after the load, any such lease had already expired.
	end = loadedAt.Add(MaxLease + ProofMargin)
	if !lists.Began.Before(end) {
		return end, false
	}
	// Each server's time must lie between our request and now. The bounds are measured from the load with the monotonic
	// clock, so a correction of our own wall clock since then also counts as a disagreement.
	earliest := lists.Began.Sub(loadedAt) - stream.ClockTolerance
	latest := v.cfg.Now().Sub(loadedAt) + stream.ClockTolerance
	for _, list := range lists.Whole {
		if sent := list.Time.Sub(loadedAt); sent < earliest || sent > latest {
			return end, true
		}
	}
	return end, false
}
