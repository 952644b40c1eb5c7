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
	leaseExpiry time.Time     // when that remaining lease ends, by the waiting process's clock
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

// filter returns the lease holders for which wanted returns true, sorted by instance name.
func (hs holderSet) filter(wanted func(*holderState) bool) (out []Holder) {
	for _, h := range hs {
		if wanted(h) {
			service, node, _ := strings.Cut(h.Instance, "-")
			out = append(out, Holder{Instance: h.Instance, Boot: h.Boot, Service: service, Node: node, Lease: h.Lease})
		}
	}
	slices.SortFunc(out, func(a, b Holder) int { return cmp.Or(cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Boot, b.Boot)) })
	return out
}

// activeAt returns the lease holders that may still be using the state from before a change. seq and at are the change's
// sequence number and the time at which the View had applied it.
func (hs holderSet) activeAt(seq uint64, at time.Time) []Holder {
	out := hs.filter(func(h *holderState) bool {
		// A boot whose first barrier came after the change has loaded the change. The time
		// distinguishes it from an older one, whose stream was recreated.
		return (h.firstSeq <= seq || h.firstAt.Before(at)) && h.leaseLeftAt(at) > 0
	})
	for i := range out {
		out[i].leaseLeft = hs[out[i].Boot].leaseLeftAt(at)
	}
	return out
}

// addBarrier calls addClaim for each claim that the barrier's writer may make. r.At is by this process's clock.
func (hs holderSet) addBarrier(b barrierRecord, r stream.Record, loading bool) {
	for _, c := range b.Claims {
		if own := r.Key == c.ownKey(); own || strings.HasPrefix(r.Key, sharedPrefix) {
			hs.addClaim(c, r, own && b.Released, loading) // only a boot itself can release its lease, and only once
		}
	}
}

// addClaim updates the lease state of the process that c identifies, from the barrier record r. loading is true while the
// stream is being loaded. A loaded record may have overwritten older ones, so the process may have started before r.
func (hs holderSet) addClaim(c leaseClaim, r stream.Record, released, loading bool) {
	h := hs[c.Boot]
	if h == nil {
		h = &holderState{}
		hs[c.Boot] = h
		maps.DeleteFunc(hs, func(_ string, h *holderState) bool {
			return !h.lastBarrierAt.IsZero() && r.At.Sub(h.lastBarrierAt) > barrierTTL
		}) // their records have expired
	}
	h.leaseClaim = c
	if released && h.releasedAt.IsZero() {
		h.releasedAt = r.At
	}
	at := r.At.Add(-c.Age)
	first := r.Revision
	if loading {
		first = 1
	}
	if h.firstSeq == 0 || first < h.firstSeq {
		h.firstSeq = first
	}
	if h.firstAt.IsZero() || at.Before(h.firstAt) {
		h.firstAt = at
	}
	if at.After(h.lastBarrierAt) {
		h.lastBarrierAt = at
	}
}

// Holders returns the service processes that currently have a lease, as far as this View knows, sorted by instance name.
func (v *View) Holders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	now := v.cfg.Now()
	return v.holders.filter(func(h *holderState) bool { return h.leaseLeftAt(now) > 0 })
}

// recordHolders decodes the barrier record r, updates the lease state of the processes that it lists, and returns it. It
// returns an error if the record comes from a running service with a newer storage format. The caller holds mu.
func (v *View) recordHolders(r stream.Record, loading bool) (b barrierRecord, err error) {
	err = json.Unmarshal(r.Value, &b)
	if b.V == 0 { // a probe
		return barrierRecord{}, nil
	}
	known := stream.FirstLevel <= b.V && b.V <= stream.NewestLevel
	if !known && b.Released { // that service has stopped
		return barrierRecord{}, nil
	}
	if !known || err != nil {
		return barrierRecord{}, fmt.Errorf("%w: %s writes at level %d, and this build knows %d to %d: install the release that the other nodes run",
			errUntrusted,
			strings.TrimPrefix(r.Key, stream.BarrierPrefix), b.V, stream.FirstLevel, stream.NewestLevel)
	}
	if !loading { // a loaded barrier may be left over from an aborted upgrade
		was := v.levels.confirmedLevel
		if v.levels.observe(b.V); v.levels.confirmedLevel != was {
			clear(v.accessCache) // a level can add rights
			v.wake()
		}
	}
	v.addClaims(b, r, loading)
	writer, shared := strings.CutPrefix(r.Key, sharedPrefix)
	writer, _, _ = strings.Cut(writer, "-")
	if h := v.holders[writer]; shared && h != nil {
		v.barriers.lastWriter = h.Instance
	}
	return b, nil
}
