package lease

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus/stream"
)

// Holder identifies a lease holder: one run (boot) of a service process that makes access decisions from a View.
type Holder struct {
	Instance    string
	Boot        string
	Service     string
	Node        string
	Lease       time.Duration
	leaseLeft   time.Duration // upper bound of the remaining lease when a change began to wait for this holder
	leaseExpiry time.Time     // when that remaining lease expires, by the waiting process's clock
}

// holderSet maps boot IDs, which identify runs of service processes, to their lease state. It has an entry for every run with
// a barrier record in the stream.
type holderSet map[string]*holderState

// holderState is the lease state of one run of a service process, as derived from its barrier records in the stream.
type holderState struct {
	leaseClaim
	releasedAt    time.Time // zero: it has not released its lease
	firstSeq      uint64    // sequence of the first barrier seen
	firstAt       time.Time // time of the first barrier seen: see barrierDater
	lastBarrierAt time.Time // time of the newest barrier
}

// leaseLeftAt returns an upper bound on the remaining duration of h's lease at time at. The lease began no later than h's
// newest barrier record, whose timestamp comes from a clock that may be behind ours.
func (h *holderState) leaseLeftAt(at time.Time) time.Duration {
	if !h.releasedAt.IsZero() || h.Lease == 0 {
		return 0
	}
	return min(max(0, h.Lease+stream.ClockTolerance-at.Sub(h.lastBarrierAt)), h.Lease)
}

// filter returns the lease holders for which keep returns true, sorted by instance name.
func (hs holderSet) filter(keep func(*holderState) bool) (holders []Holder) {
	for _, h := range hs {
		if keep(h) {
			service, node, _ := strings.Cut(h.Instance, "-")
			holders = append(holders, Holder{Instance: h.Instance, Boot: h.Boot, Service: service, Node: node, Lease: h.Lease})
		}
	}
	slices.SortFunc(holders, func(a, b Holder) int { return cmp.Or(cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Boot, b.Boot)) })
	return holders
}

// activeAt returns the lease holders that may still be using the state from before a change. seq and at are the change's
// sequence number and the time at which the View had applied it.
func (hs holderSet) activeAt(seq uint64, at time.Time) []Holder {
	holders := hs.filter(func(h *holderState) bool {
		// A process whose first barrier came after the change has loaded the change. The time is checked too, because a
		// process from before the stream was recreated may have a higher sequence.
		return (h.firstSeq <= seq || h.firstAt.Before(at)) && h.leaseLeftAt(at) > 0
	})

	for i := range holders {
		holders[i].leaseLeft = hs[holders[i].Boot].leaseLeftAt(at)
	}
	return holders
}

// addBarrier records the lease claims in the barrier b, which was decoded from r. A process's own record may claim only
// its own lease, whereas a shared record may claim any. r.At is by this process's clock.
func (hs holderSet) addBarrier(b barrierRecord, r stream.Record, loading bool) {
	for _, c := range b.Claims {
		if isOwnRecord := r.Key == c.ownKey(); isOwnRecord || strings.HasPrefix(r.Key, sharedPrefix) {
			hs.addClaim(c, r, isOwnRecord && b.Released, loading) // only a process itself can release its lease, and only once
		}
	}
}

// addClaim updates the lease state of the process that c identifies, from the barrier record r. released says that the
// process has given up its lease, and loading is true while the stream is being loaded.
func (hs holderSet) addClaim(c leaseClaim, r stream.Record, released, loading bool) {
	h := hs[c.Boot]
	if h == nil {
		h = &holderState{}
		hs[c.Boot] = h

		// Take the opportunity to forget processes whose records have expired.
		maps.DeleteFunc(hs, func(_ string, h *holderState) bool {
			return !h.lastBarrierAt.IsZero() && r.At.Sub(h.lastBarrierAt) > barrierTTL
		})
	}

	h.leaseClaim = c
	if released && h.releasedAt.IsZero() {
		h.releasedAt = r.At
	}

	// Track the process's first and last barrier. A claim that was repeated from an earlier record has an age.
	barrierAt := r.At.Add(-c.Age)
	seq := r.Revision
	if loading {
		seq = 1 // a loaded record may have overwritten older ones, so the process may have started at any time
	}
	if h.firstSeq == 0 || seq < h.firstSeq {
		h.firstSeq = seq
	}
	if h.firstAt.IsZero() || barrierAt.Before(h.firstAt) {
		h.firstAt = barrierAt
	}
	if barrierAt.After(h.lastBarrierAt) {
		h.lastBarrierAt = barrierAt
	}
}

// Holders returns the service processes that currently have a lease, as far as this View knows, sorted by instance name.
func (v *View) Holders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	now := v.cfg.Now()
	return v.holders.filter(func(h *holderState) bool { return h.leaseLeftAt(now) > 0 })
}

// recordHolders decodes the barrier record r, updates the lease state of the processes that it lists, and returns it.
// It returns an error if the record comes from a running service with a newer storage format. loading is true while the
// stream is being loaded. The caller holds mu.
func (v *View) recordHolders(r stream.Record, loading bool) (barrier barrierRecord, err error) {
	err = json.Unmarshal(r.Value, &barrier)
	if barrier.V == 0 { // not a barrier, but another kind of marker, such as a write test
		return barrierRecord{}, nil
	}

	isSupported := stream.FirstLevel <= barrier.V && barrier.V <= stream.NewestLevel
	if !isSupported && barrier.Released { // that service has stopped
		return barrierRecord{}, nil
	}
	if !isSupported || err != nil {
		return barrierRecord{}, fmt.Errorf("%w: %s writes at level %d, and this build knows %d to %d: install the release that the other nodes run",
			errUntrusted,
			strings.TrimPrefix(r.Key, stream.BarrierPrefix), barrier.V, stream.FirstLevel, stream.NewestLevel)
	}

	if !loading { // a loaded barrier may be left over from an aborted upgrade
		oldLevel := v.levels.confirmedLevel
		if v.levels.observe(barrier.V); v.levels.confirmedLevel != oldLevel {
			clear(v.accessCache) // a new level can add permissions
			v.wake()
		}
	}
	v.addClaims(barrier, r, loading)

	// Remember who wrote the last shared record, because renewal requests go there. Its key ends in "<boot ID>-<n>".
	writer, isShared := strings.CutPrefix(r.Key, sharedPrefix)
	writer, _, _ = strings.Cut(writer, "-")
	if h := v.holders[writer]; isShared && h != nil {
		v.barriers.lastWriter = h.Instance
	}
	return barrier, nil
}
