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

// unknownStartSeq stands for the sequence of a barrier that was already in the stream when the View began to read it.
// Such a record may have overwritten older ones, so its processes may have started at any time.
const unknownStartSeq = 1

// addBarrier records the lease claims in the barrier b, which was decoded from r. A process's own record may claim only
// its own lease, whereas a shared record may claim any. r.At is by this process's clock. seq is the earliest sequence
// at which these processes may have renewed: r's own, or unknownStartSeq.
func (hs holderSet) addBarrier(b barrierRecord, r stream.Record, seq uint64) {
	isShared := strings.HasPrefix(r.Key, sharedPrefix)
	for _, claim := range b.Claims {
		isOwnRecord := r.Key == claim.ownKey()
		if !isOwnRecord && !isShared {
			continue
		}

		h := hs.addClaim(claim, r.At, seq)
		if isOwnRecord && b.Released && h.releasedAt.IsZero() { // only a process itself can release its lease, and only once
			h.releasedAt = r.At
		}
	}
}

// addClaim notes that a service process has renewed its lease, and returns that process's state. claim is its entry in
// a renewal record (barrier) that was stored at storedAt, and no earlier than at sequence seq.
func (hs holderSet) addClaim(claim leaseClaim, storedAt time.Time, seq uint64) *holderState {
	h := hs[claim.Boot] // Boot identifies one run of a process
	if h == nil {
		h = &holderState{}
		hs[claim.Boot] = h

		// Take the opportunity to forget processes that haven't renewed for a long time. The entry just added has no
		// renewal time yet, and so stays.
		maps.DeleteFunc(hs, func(_ string, other *holderState) bool {
			return !other.lastBarrierAt.IsZero() && storedAt.Sub(other.lastBarrierAt) > barrierTTL
		})
	}

	h.leaseClaim = claim

	// A renewal record overwrites the previous one, so it repeats earlier claims that are still valid. For those, Age
	// is the time since the real renewal. Otherwise it is 0.
	renewedAt := storedAt.Add(-claim.Age)

	// Track the process's first renewal. Writers don't wait for a process that started after their change.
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
	return h
}

// Holders returns the service processes that currently have a lease, as far as this View knows, sorted by instance name.
func (v *View) Holders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	now := v.cfg.Now()
	return v.holders.filter(func(h *holderState) bool { return h.leaseLeftAt(now) > 0 })
}

// recordLoadedHolders notes the leases in r, a barrier that was already in the stream when the View began to read it,
// and returns the decoded barrier. Its storage format level is ignored, because it may be left over from an aborted
// upgrade. The caller holds mu.
func (v *View) recordLoadedHolders(r stream.Record) (barrierRecord, error) {
	barrier, isRelevant, err := decodeBarrier(r)
	if err != nil || !isRelevant {
		return barrierRecord{}, err
	}

	v.addLoadedClaims(barrier, r)
	v.noteSharedWriter(r.Key)
	return barrier, nil
}

// recordNewHolders notes the leases and the storage format level in r, a barrier that has just been written, and
// returns the decoded barrier. The caller holds mu.
func (v *View) recordNewHolders(r stream.Record) (barrierRecord, error) {
	barrier, isRelevant, err := decodeBarrier(r)
	if err != nil || !isRelevant {
		return barrierRecord{}, err
	}

	oldLevel := v.levels.confirmedLevel
	v.levels.observe(barrier.V)
	if v.levels.confirmedLevel != oldLevel {
		clear(v.accessCache) // a new level can add permissions
		v.wake()
	}

	v.addNewClaims(barrier, r)
	v.noteSharedWriter(r.Key)
	return barrier, nil
}

// decodeBarrier decodes r, a record with which services renew their leases. isRelevant is false for a record that says
// nothing about a running service. It returns errUntrusted if r is malformed, or comes from a running service whose
// format this build doesn't support.
func decodeBarrier(r stream.Record) (barrier barrierRecord, isRelevant bool, err error) {
	// barrier.V is the writer's storage format level. Look at it before the decoding error, because a record in an
	// unknown format may decode only in part.
	decodeErr := json.Unmarshal(r.Value, &barrier)
	isSupported := stream.FirstLevel <= barrier.V && barrier.V <= stream.NewestLevel

	switch {
	case barrier.V == 0: // not a barrier, but another kind of marker, such as a write test
		return barrierRecord{}, false, nil
	case !isSupported && barrier.Released: // that service has stopped, so its format doesn't matter
		return barrierRecord{}, false, nil
	case !isSupported || decodeErr != nil: // a record that doesn't decode is treated as an unknown format too
		return barrierRecord{}, false, fmt.Errorf(
			"%w: %s writes at level %d, and this build knows %d to %d: install the release that the other nodes run",
			errUntrusted, strings.TrimPrefix(r.Key, stream.BarrierPrefix), barrier.V, stream.FirstLevel, stream.NewestLevel)
	}
	return barrier, true, nil
}

// noteSharedWriter remembers who wrote the barrier under key, if that barrier renews several services' leases at once.
// Renewal requests go to the service that wrote the last such record. The caller holds mu.
func (v *View) noteSharedWriter(key string) {
	suffix, isShared := strings.CutPrefix(key, sharedPrefix) // "<boot ID of the writer>-<n>"
	if !isShared {
		return
	}

	writerBoot, _, _ := strings.Cut(suffix, "-")
	if writer := v.holders[writerBoot]; writer != nil {
		v.barriers.lastWriter = writer.Instance
	}
}
