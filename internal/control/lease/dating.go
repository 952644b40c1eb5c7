package lease

import (
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// barrierDater converts the timestamps of barrier records to this process's monotonic clock, so that a later clock step
// neither shortens a lease nor prolongs it. View.mu guards it.
//
// The timestamps come from the stream leader, whose clock may be wrong. Dating a barrier too early would confirm a
// change while a service still uses the old state, whereas dating it too late only makes the writer wait. A doubtful
// barrier therefore counts as written just now.
type barrierDater struct {
	// ownBarrierSeq and ownBarrierAt are the sequence and start time of this View's newest barrier. Every later record
	// was stored after ownBarrierAt.
	ownBarrierSeq      uint64
	ownBarrierAt       time.Time
	isStreamClockWrong bool // an impossible timestamp has arrived since then

	undated []loadedBarrier
}

// loadedBarrier is a barrier with a future timestamp that was found while loading the stream. It stays in the stream until
// that time, so it must not count as new at every load. It gets the time of the next record that is not in the future.
type loadedBarrier struct {
	barrierRecord
	stored stream.Record
}

func isFromFuture(r stream.Record, now time.Time) bool { return r.At.Sub(now) > stream.ClockTolerance }

// localTime returns when r was stored, by this process's clock. r is a barrier, a record with which a service renews
// its lease, so the result tells when that lease expires.
//
// r's timestamp comes from the stream leader, whose clock may be wrong. If it can't be trusted, localTime returns now.
// That is the safe choice: the lease then seems to last longer, which only makes writers wait longer.
func (d *barrierDater) localTime(r stream.Record, now time.Time) time.Time {
	age := now.Sub(r.At)
	isAfterOwnBarrier := r.Revision > d.ownBarrierSeq

	// Test the stream's clock against this View's own last barrier. If that barrier began 1 second ago, a record after
	// it can't be 30 seconds old. After one such impossible age, distrust all later records too, until the next own
	// barrier resets the flag.
	if isAfterOwnBarrier && !d.ownBarrierAt.IsZero() && age > now.Sub(d.ownBarrierAt)+stream.ClockTolerance {
		d.isStreamClockWrong = true
	}

	if isFromFuture(r, now) || (isAfterOwnBarrier && d.isStreamClockWrong) {
		return now
	}

	// This is the same instant as r.At, but derived from now, so that it has a monotonic clock reading. Later changes
	// of the wall clock then don't affect it.
	return now.Add(-age)
}

// addLoadedClaims notes which services hold a lease according to b, a barrier (a record that renews leases) decoded
// from r, which was already in the stream. A lease runs from when its barrier was stored, which here only r's timestamp
// can tell. The caller holds mu.
func (v *View) addLoadedClaims(b barrierRecord, r stream.Record) {
	now := v.cfg.Now()

	// A record with a timestamp in the future can't be dated. Set it aside until a later record gives an upper bound. A
	// record from before this View's own last barrier can be dropped instead: this is a reload, and the View noted its
	// leases the first time.
	if isFromFuture(r, now) {
		if r.Revision > v.dater.ownBarrierSeq {
			v.dater.undated = append(v.dater.undated, loadedBarrier{b, r})
		}
		return
	}

	r.At = v.dater.localTime(r, now)
	v.reliedOnTimestampsAt = now // so that writers allow for a wrong clock
	v.holders.addBarrier(b, r, unknownStartSeq)
}

// addNewClaims notes which services hold a lease according to b, a barrier (a record that renews leases) decoded from
// r, which has just been written. A lease runs from when its barrier was stored, so the main task is to date r by this
// process's clock. The caller holds mu.
func (v *View) addNewClaims(b barrierRecord, r stream.Record) {
	now := v.cfg.Now()

	// By default, go by the record's timestamp. The call also checks the stream's clock, so it is made even if the
	// result is replaced below.
	r.At = v.dater.localTime(r, now)

	// The arrival time is better, because it trusts no other clock and is late only by the consumer's lag. It is used
	// once the View has caught up and read back a barrier of its own.
	if hasCaughtUp := !v.dater.ownBarrierAt.IsZero(); hasCaughtUp {
		r.At = now
	} else {
		v.reliedOnTimestampsAt = now // so that writers allow for a wrong clock
	}
	v.holders.addBarrier(b, r, r.Revision)
}

// dateLoadedBarriers records the leases of the undated barriers, which were stored no later than at. The caller holds mu.
func (v *View) dateLoadedBarriers(at time.Time) {
	for _, b := range v.dater.undated {
		b.stored.At = at
		v.holders.addBarrier(b.barrierRecord, b.stored, unknownStartSeq)
	}
	v.dater.undated = nil
}

// HiddenLeasesEnd reports whether a wrong clock may have made this View overlook another service's lease. If so, a
// writer must wait until end, when any such lease has expired, and check the connections again. lists are the servers'
// connection lists, which are used here only for their times: when the query began, and each server's clock.
//
// A View that has just loaded the stream judges leases by their records' timestamps. If a clock has jumped by a minute,
// a lease renewed a second ago may look long expired. But a service also ends its lease by its own node's wall clock.
// So nothing is hidden if every server's clock agrees with this View's.
func (v *View) HiddenLeasesEnd(lists sys.ConnectionLists) (end time.Time, mayExist bool) {
	v.mu.RLock()
	loadedAt := v.reliedOnTimestampsAt
	v.mu.RUnlock()

	// Any lease from before the load expires by end, which includes a safety margin. If the servers were queried
	// (lists.Began) only after that, their lists already reflect it.
	end = loadedAt.Add(MaxLease + ProofMargin)
	if !lists.Began.Before(end) {
		return end, false
	}
	// A server's clock agrees if its reported time lies between the start of the query and now. All three times are
	// expressed as offsets from the load. The two bounds use the monotonic clock, so a correction of this host's wall
	// clock since the load also counts as a disagreement.
	earliest := lists.Began.Sub(loadedAt) - stream.ClockTolerance
	latest := v.cfg.Now().Sub(loadedAt) + stream.ClockTolerance
	for _, list := range lists.Whole { // the servers that answered in full
		if serverTime := list.Time.Sub(loadedAt); serverTime < earliest || serverTime > latest {
			return end, true
		}
	}
	return end, false
}
