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

// Holder is one boot of a service that decides from a View.
type Holder struct {
	Instance string
	Boot     string
	Service  string
	Node     string
	Lease    time.Duration
	left     time.Duration // longest possible rest of its lease when a change began to wait for it
	until    time.Time     // the end of that time, by the clock of the waiting process
}

// holders has every boot with a barrier in the stream.
type holders map[string]*holder

// holder describes a boot that decides from a View, as far as the stream shows it.
type holder struct {
	claim
	released time.Time // zero: it has not released its lease
	first    uint64    // sequence of the first barrier seen
	firstAt  time.Time // its stream time
	at       time.Time // stream time of the newest barrier
}

// leftAt returns the longest time for which the boot's lease may still run at that
// moment. The lease began no later than the newest barrier, by a clock that may be
// behind ours.
func (h *holder) leftAt(at time.Time) time.Duration {
	if !h.released.IsZero() || h.Lease == 0 {
		return 0
	}
	return min(max(0, h.Lease+stream.ClockTolerance-at.Sub(h.at)), h.Lease)
}

// where returns the boots for which wanted returns true, sorted by instance.
func (hs holders) where(wanted func(*holder) bool) (out []Holder) {
	for _, h := range hs {
		if wanted(h) {
			service, node, _ := strings.Cut(h.Instance, "-")
			out = append(out, Holder{Instance: h.Instance, Boot: h.Boot, Service: service, Node: node, Lease: h.Lease})
		}
	}
	slices.SortFunc(out, func(a, b Holder) int { return cmp.Or(cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Boot, b.Boot)) })
	return out
}

// at returns the boots that may still decide on the state before a change with this
// sequence and stream time.
func (hs holders) at(seq uint64, at time.Time) []Holder {
	out := hs.where(func(h *holder) bool {
		// A boot whose first barrier came after the change has loaded the change. The time
		// distinguishes it from an older one, whose stream was recreated.
		return (h.first <= seq || h.firstAt.Before(at)) && h.leftAt(at) > 0
	})
	for i := range out {
		out[i].left = hs[out[i].Boot].leftAt(at)
	}
	return out
}

// see stores a claim in a barrier record. A loaded record may have replaced older ones
// under its key, so its boots may be older than the record.
func (hs holders) see(c claim, r stream.Record, released, loading bool) {
	h := hs[c.Boot]
	if h == nil {
		h = &holder{}
		hs[c.Boot] = h
		maps.DeleteFunc(hs, func(_ string, h *holder) bool { return !h.at.IsZero() && r.At.Sub(h.at) > barrierTTL }) // their records have expired
	}
	h.claim = c
	if released && h.released.IsZero() {
		h.released = r.At
	}
	at, first := r.At.Add(-c.Age), r.Revision
	if loading {
		first = 1
	}
	if h.first == 0 || first < h.first {
		h.first = first
	}
	if h.firstAt.IsZero() || at.Before(h.firstAt) {
		h.firstAt = at
	}
	if at.After(h.at) {
		h.at = at
	}
}

// Holders returns the boots that hold a lease now, as far as this View knows, sorted
// by instance.
func (v *View) Holders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	now := v.cfg.Now()
	return v.known.where(func(h *holder) bool { return h.leftAt(now) > 0 })
}

// sawHolders stores the boots that a barrier record names, and returns the decoded
// record. An error means that a service of a later level is running. The caller holds mu.
func (v *View) sawHolders(r stream.Record, loading bool) (b barrierRecord, err error) {
	err = json.Unmarshal(r.Value, &b)
	if b.V == 0 { // a probe
		return barrierRecord{}, nil
	}
	known := stream.FirstLevel <= b.V && b.V <= stream.NewestLevel
	if !known && b.Released { // that service has stopped
		return barrierRecord{}, nil
	}
	if !known || err != nil {
		return barrierRecord{}, fmt.Errorf("%w: %s writes at level %d, and this build knows %d to %d: install the release that the other nodes run", errUntrusted,
			strings.TrimPrefix(r.Key, stream.BarrierPrefix), b.V, stream.FirstLevel, stream.NewestLevel)
	}
	if !loading { // a loaded one may be the rest of a trial
		v.levels.see(b.V)
	}
	writer, shared := strings.CutPrefix(r.Key, sharedPrefix)
	for _, c := range b.Claims {
		if own := r.Key == c.ownKey(); own || shared {
			v.known.see(c, r, own && b.Released, loading) // only a boot itself can release its lease, and only once
		}
	}
	writer, _, _ = strings.Cut(writer, "-")
	if h := v.known[writer]; shared && h != nil {
		v.barriers.writer = h.Instance
	}
	return b, nil
}
