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

// localTime returns when r was stored, by this process's clock. If r's timestamp can't be trusted, it returns now,
// because dating a barrier too late only makes writers wait longer.
func (d *barrierDater) localTime(r stream.Record, now time.Time) time.Time {
	age := now.Sub(r.At)
	isNew := r.Revision > d.confirmedSeq

	// A record that follows this View's last barrier can't be older than that barrier. If it seems to be, the stream's
	// clock is wrong.
	if isNew && !d.confirmedAt.IsZero() && age > now.Sub(d.confirmedAt)+stream.ClockTolerance {
		d.isSkewed = true
	}

	if isFromFuture(r, now) || (isNew && d.isSkewed) {
		return now
	}
	return now.Add(-age)
}

// addClaims records the leases claimed in the barrier b, which was decoded from r, and dates them by this process's
// clock. loading is true while the stream is being loaded. The caller holds mu.
func (v *View) addClaims(b barrierRecord, r stream.Record, loading bool) {
	now := v.cfg.Now()

	// A loaded barrier with a future timestamp is dated later, from the next plausible record.
	if loading && isFromFuture(r, now) {
		if r.Revision > v.dater.confirmedSeq { // otherwise an earlier consumer has already dated it
			v.dater.undated = append(v.dater.undated, loadedBarrier{b, r})
		}
		return
	}

	r.At = v.dater.localTime(r, now)

	// Prefer the arrival time. It is an upper bound that trusts no other clock, and it is late only by the consumer's
	// lag.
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

// HiddenLeasesEnd reports whether a wrong clock may have hidden another service's lease from this View when the servers
// sent the connection lists, and when any such lease expires. If so, a writer must wait until end, and check the
// connections again.
//
// A View that has just loaded the stream can't tell an old barrier from one that was stored before a clock jumped.
// However, a lease also expires by the wall clock of its own node. If every node agrees with the clock that the View
// used to date the barriers, a lease that looked expired really has expired.
func (v *View) HiddenLeasesEnd(lists sys.ConnectionLists) (end time.Time, mayExist bool) {
	v.mu.RLock()
	loadedAt := v.loadedAt
	v.mu.RUnlock()

	end = loadedAt.Add(MaxLease + ProofMargin)
	if !lists.Began.Before(end) {
		return end, false
	}
	// Compare each server's time with ours. These bounds are monotonic, so a correction of our own clock since the load
	// also counts as a disagreement.
	earliest := lists.Began.Sub(loadedAt) - stream.ClockTolerance
	latest := v.cfg.Now().Sub(loadedAt) + stream.ClockTolerance
	for _, list := range lists.Whole {
		if sent := list.Time.Sub(loadedAt); sent < earliest || sent > latest {
			return end, true
		}
	}
	return end, false
}
