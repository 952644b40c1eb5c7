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

// activeAt returns the lease holders that may still be using the state from before a change. seq is the change's
// sequence number, and at is the time at which the View had applied it.
func (hs holderSet) activeAt(seq uint64, at time.Time) []Holder {
	holders := hs.filter(func(h *holderState) bool {
		// Leave out a process whose lease has expired, or that first renewed its lease after the change and so has
		// loaded it. "After" must hold for both the sequence and the time, because a process from before the stream was
		// recreated may have a higher sequence.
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

// addClaim updates the lease state of the service process that made the claim c. r is the barrier record, the record
// that renews leases, which contains the claim. released says that the process has given up its lease, and loading is
// true while the stream is being loaded.
func (hs holderSet) addClaim(c leaseClaim, r stream.Record, released, loading bool) {
	h := hs[c.Boot] // Boot identifies one run of a process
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

	// Track the process's first and last barrier. If the claim was copied from an earlier record, Age says how much
	// earlier.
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

// recordHolders decodes r, a record with which services renew their leases (a barrier). It updates the lease state of
// the processes that r lists, and returns the decoded record. It returns an error if the record is malformed, or comes
// from a running service with an unsupported storage format. loading is true while the stream is being loaded. The
// caller holds mu.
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

	// Track the storage format level at which the services write. Ignore the barriers of the initial load, which may be
	// left over from an aborted upgrade.
	if !loading {
		oldLevel := v.levels.confirmedLevel
		if v.levels.observe(barrier.V); v.levels.confirmedLevel != oldLevel {
			clear(v.accessCache) // a new level can add permissions
			v.wake()
		}
	}
	v.addClaims(barrier, r, loading)

	// A shared record renews the leases of several services at once. Remember who wrote the last one, because renewal
	// requests go to that service. The key ends in "<boot ID>-<n>".
	writer, isShared := strings.CutPrefix(r.Key, sharedPrefix)
	writer, _, _ = strings.Cut(writer, "-")
	if h := v.holders[writer]; isShared && h != nil {
		v.barriers.lastWriter = h.Instance
	}
	return barrier, nil
}
