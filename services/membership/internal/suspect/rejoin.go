package suspect

import (
	"slices"
	"time"
)

// This file says when a node has compared its replicas after it, or another node, has been away.

// comparisonTimeout is how long a comparison waits for a replica that cannot be compared, and copies nothing.
const comparisonTimeout = 30 * time.Second

// Return is the comparison that follows an absence.
type Return struct {
	At time.Time

	isCompared  map[string]bool // by Key
	advancedAt  time.Time       // when a replica that waits for its comparison has last copied messages
	unsettledAt time.Time       // when one has last looked short
}

// IsCompared reports whether a replica needs no more readings. One that was compared stays so, because a busy stream looks faintly
// short in every third reading. others is the number of replicas on nodes that report.
func (r *Return) IsCompared(key string, s Standing, others int, e Expiry) bool {
	if r.isCompared[key] {
		return true
	}
	own := s.Own.since(r.At)
	if n := len(own); n >= 2 && own[n-1].IsBehind && own[n-1].LastSeq > own[n-2].LastSeq {
		r.advancedAt = own[n-1].To
	}
	if s.IsUnsettled() { // the periodic counts of an earlier release need longer to settle it
		r.unsettledAt = s.Own.Newest().To
	}
	witnesses := 0
	for _, p := range s.Peers {
		switch witness := p.History.since(r.At); {
		case len(witness) == 0:
		case witness.Newest().IsBehind:
			others--
		case p.HasMore == Lasting, p.HasMore < Likely && lacksNothing(own, witness, e):
			witnesses++
		}
	}
	if witnesses < max(others, 1) {
		return false
	}
	if r.isCompared == nil {
		r.isCompared = map[string]bool{}
	}
	r.isCompared[key] = true
	return true
}

// IsOverdue reports whether the comparison should end without the replicas that are left.
func (r *Return) IsOverdue(now time.Time) bool {
	timeout := comparisonTimeout
	if now.Sub(r.unsettledAt) < maxSilence {
		timeout *= 3
	}
	return now.Sub(r.At) >= timeout && now.Sub(r.advancedAt) >= comparisonTimeout
}

func (h History) since(at time.Time) History {
	i := slices.IndexFunc(h, func(r Reading) bool { return !r.From.Before(at) })
	if i < 0 {
		return nil
	}
	return h[i:]
}

// lacksNothing reports whether a replica has caught up with the first reading of a witness, and has kept what the witness has.
func lacksNothing(own, witness History, e Expiry) bool {
	own = slices.DeleteFunc(slices.Clone(own), func(r Reading) bool {
		return r.LastSeq < witness[0].LastSeq || r.Applied < witness[0].Applied
	})
	if !own.isCurrent() {
		return false
	}
	a, b := own.Newest(), witness.Newest()
	hasSameCounts := a.Messages == b.Messages && a.FirstSeq == b.FirstSeq && a.LastSeq == b.LastSeq
	return hasSameCounts || Lacks(own, witness, e) == None
}
