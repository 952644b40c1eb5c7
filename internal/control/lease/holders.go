package lease

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/natsd/stream"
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
	releasedAt      time.Time // zero: it has not released its lease
	firstRenewalSeq uint64    // sequence of the first barrier seen
	firstRenewalAt  time.Time // time of the first barrier seen: see barrierDater
	lastBarrierAt   time.Time // time of the newest barrier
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

// activeAt returns the service processes that may still be using the state from before a change, each with the time
// left on its lease. seq is the change's sequence number in the stream, and at is the time at which the View had
// applied it.
func (hs holderSet) activeAt(seq uint64, at time.Time) []Holder {
	holders := hs.filter(func(h *holderState) bool {
		// Keep a process that took its lease before the change, and still has it. (One that started later has loaded
		// the change.) Either the sequence or the time may show "before", because sequences start over if the stream is
		// recreated.
		return (h.firstRenewalSeq <= seq || h.firstRenewalAt.Before(at)) && h.leaseLeftAt(at) > 0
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

// addClaim notes that a service process has renewed its lease. claim is that process's entry in r, a renewal record
// (barrier) from the stream. released says that the process has given up its lease instead. loading is true if r was
// already in the stream when the View began to read it.
func (hs holderSet) addClaim(claim leaseClaim, r stream.Record, released, loading bool) {
	h := hs[claim.Boot] // Boot identifies one run of a process
	if h == nil {
		h = &holderState{}
		hs[claim.Boot] = h

		// Take the opportunity to forget processes that haven't renewed for a long time. The entry just added has no
		// renewal time yet, and so stays.
		maps.DeleteFunc(hs, func(_ string, other *holderState) bool {
			return !other.lastBarrierAt.IsZero() && r.At.Sub(other.lastBarrierAt) > barrierTTL
		})
	}

	h.leaseClaim = claim
	if released && h.releasedAt.IsZero() {
		h.releasedAt = r.At
	}

	// A renewal record overwrites the previous one, so it repeats earlier claims that are still valid. For those, Age
	// is the time since the real renewal. Otherwise it is 0.
	renewedAt := r.At.Add(-claim.Age)

	// Track the process's first renewal. Writers don't wait for a process that started after their change.
	seq := r.Revision
	if loading {
		seq = 1 // a loaded record may have overwritten older ones, so the process may have started at any time
	}
	if h.firstRenewalSeq == 0 || seq < h.firstRenewalSeq {
		h.firstRenewalSeq = seq
	}
	if h.firstRenewalAt.IsZero() || renewedAt.Before(h.firstRenewalAt) {
		h.firstRenewalAt = renewedAt
	}

	// Track the last renewal, from which the lease runs.
	if renewedAt.After(h.lastBarrierAt) {
		h.lastBarrierAt = renewedAt
	}
}

// Holders returns the service processes that currently have a lease, as far as this View knows, sorted by instance name.
func (v *View) Holders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	now := v.cfg.Now()
	return v.holders.filter(func(h *holderState) bool { return h.leaseLeftAt(now) > 0 })
}

// recordHolders processes r, a barrier: a record with which services renew their leases. It notes who holds a lease, at
// which storage format level the services write, and who wrote r. It returns the decoded record.
//
// It returns an error if r is malformed, or comes from a running service whose format this build doesn't support.
// loading is true while the stream's existing records are being read. The caller holds mu.
func (v *View) recordHolders(r stream.Record, loading bool) (barrier barrierRecord, decodeErr error) {
	// barrier.V is the writer's storage format level. Look at it before the decoding error, because a record in an
	// unknown format may decode only in part.
	decodeErr = json.Unmarshal(r.Value, &barrier)
	if barrier.V == 0 { // not a barrier, but another kind of marker, such as a write test
		return barrierRecord{}, nil
	}

	isSupported := stream.FirstLevel <= barrier.V && barrier.V <= stream.NewestLevel
	if !isSupported && barrier.Released { // that service has stopped, so its format doesn't matter
		return barrierRecord{}, nil
	}
	if !isSupported || decodeErr != nil { // a record that doesn't decode is treated as an unknown format too
		return barrierRecord{}, fmt.Errorf("%w: %s writes at level %d, and this build knows %d to %d: install the release that the other nodes run",
			errUntrusted,
			strings.TrimPrefix(r.Key, stream.BarrierPrefix), barrier.V, stream.FirstLevel, stream.NewestLevel)
	}

	// Track the storage format level at which the services write. Ignore the barriers of the initial load, which may be
	// left over from an aborted upgrade.
	if !loading {
		oldLevel := v.levels.confirmedLevel

		// observe may raise confirmedLevel, the level that the cluster is known to use.
		if v.levels.observe(barrier.V); v.levels.confirmedLevel != oldLevel {
			clear(v.accessCache) // a new level can add permissions
			v.wake()
		}
	}
	v.addClaims(barrier, r, loading)

	// Most barriers are shared, and renew several services' leases at once. Remember who wrote the last such record,
	// because renewal requests go to that service. Its key is sharedPrefix + "<boot ID>-<n>", where the boot ID
	// identifies the writing process.
	writerBoot, isShared := strings.CutPrefix(r.Key, sharedPrefix)
	writerBoot, _, _ = strings.Cut(writerBoot, "-")
	if h := v.holders[writerBoot]; isShared && h != nil {
		v.barriers.lastWriter = h.Instance
	}
	return barrier, nil
}
