package suspect

import (
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// This file finds out from counts whether one replica lacks messages that another has.
//
// The nodes count at different moments, and the number of messages rises and falls. But the number of removed messages and the
// first sequence number only rise, and all replicas remove the same. So a replica lacks messages if it has removed more than
// another has later. In a busy stream a small loss hides behind what is removed in between. It shows if all counts of one replica
// lie outside the band of the other's.

// Evidence is how strongly the counts say that a replica lacks messages. Its values rise with the strength.
type Evidence int

// The values of Evidence.
const (
	Unknown Evidence = iota // the replicas cannot be compared yet
	None
	Faint   // healthy replicas of a busy stream often look so
	Likely  // worth counting more often
	Certain // enough to give up leading
	Lasting // the server has had the time to remove what it has kept by mistake, as after a crash
)

const (
	// witnessDelay is how much later the other replica must have been counted. Some removals do not pass through the stream's log:
	// those for an acknowledgement in an interest stream, and those for new settings.
	witnessDelay = time.Second
	// expiryDelay replaces witnessDelay while messages expire, which each replica does by its own clock and timer.
	expiryDelay = stream.ClockTolerance + 4*time.Second

	// The readings that show a loss must span these times.
	certainTime = 4 * time.Second
	lastingTime = 15 * time.Second

	// bandReadings is how many counts of each replica must lie apart. Those of healthy replicas do so by chance once in 600,000 tries.
	bandReadings       = 10
	likelyBandReadings = 5
)

// Expiry is the settings by which the replicas of a stream remove messages without being told.
type Expiry struct {
	MaxAge   time.Duration `json:"max_age"`
	AllowTTL bool          `json:"allow_msg_ttl"`
}

// isDue reports whether the replica may have had a message that is about to expire.
func (e Expiry) isDue(r Reading) bool {
	hasNoAge := r.Applied == 0 && r.OldestAge == 0 // as in the periodic counts of a room
	return e.AllowTTL || (e.MaxAge > 0 && (hasNoAge || time.Duration(r.OldestAge)*time.Second >= e.MaxAge-expiryDelay))
}

// isOverdue reports whether the replica has kept an expired message. Its timer can be a whole period late.
func (e Expiry) isOverdue(r Reading) bool {
	return r.IsOverdue || (e.MaxAge > 0 && time.Duration(r.OldestAge)*time.Second > e.MaxAge+time.Second)
}

// Lacks returns how strongly the readings say that replica a lacks messages that replica b has. It does no I/O.
func Lacks(a, b History, e Expiry) Evidence {
	if !a.isCurrent() || !b.isCurrent() {
		return Unknown
	}
	if areEqual(a, b) {
		return None
	}
	a = slices.DeleteFunc(slices.Clone(a), func(r Reading) bool { return r.IsBehind })
	b = slices.DeleteFunc(slices.Clone(b), func(r Reading) bool { return r.IsBehind })
	removed := hasRemovedMore(a, b, e)
	if removed == Unknown {
		return Unknown
	}
	return max(removed, liesApart(a, b, e))
}

// precedes reports whether r was taken at least delay before later, and at no later position of the stream.
func (r Reading) precedes(later Reading, delay time.Duration) bool {
	isEarlierInLog := later.Applied == 0 || r.Committed <= later.Applied
	return !r.To.Add(delay).After(later.From) && isEarlierInLog && r.LastSeq <= later.LastSeq
}

// newestBefore returns the index of the newest reading that precedes another, or -1.
func (h History) newestBefore(later Reading, delay time.Duration) int {
	i := len(h) - 1
	for i >= 0 && !h[i].precedes(later, delay) {
		i--
	}
	return i
}

// hasRemovedMore compares each reading of b, from the newest on, with an earlier one of a.
func hasRemovedMore(a, b History, e Expiry) Evidence {
	var earlier []Reading // those of a, newest first
	for _, witness := range slices.Backward(b) {
		delay := witnessDelay
		if e.isDue(witness) {
			delay = expiryDelay
		}
		i := a.newestBefore(witness, delay)
		if i < 0 && len(earlier) == 0 {
			return Unknown
		}
		if i < 0 || !a[i].lacksMessagesOf(witness, e) {
			break
		}
		earlier = append(earlier, a[i])
	}
	if len(earlier) == 0 {
		return None
	}
	return max(Likely, evidenceOver(earlier[0].From.Sub(earlier[len(earlier)-1].From)))
}

func (r Reading) lacksMessagesOf(later Reading, e Expiry) bool {
	if e.isOverdue(later) {
		return false
	}
	startsLater := later.Messages > 0 && r.FirstSeq > later.FirstSeq
	hasLostItsEnd := later.Applied > 0 && r.Applied >= later.Committed && r.LastSeq < later.LastSeq
	return r.removed() > later.removed() || startsLater || hasLostItsEnd
}

func evidenceOver(duration time.Duration) Evidence {
	switch {
	case duration >= lastingTime:
		return Lasting
	case duration >= certainTime:
		return Certain
	}
	return None
}

// liesApart looks for the longest series of a's newest readings that all have fewer messages, or all have more gaps, than each
// reading of b from before the series until after it.
func liesApart(a, b History, e Expiry) Evidence {
	last := a.newestBefore(b.Newest(), 0)
	if last < 0 || e.AllowTTL {
		return None
	}
	evidence := None
	for first := last; first >= 0; first-- {
		before := b.newestBefore(a[first], 0)
		if before < 0 {
			break
		}
		own := a[first : last+1]
		enclosing := b[before:]
		// Older messages that only a has add gaps too.
		hasMoreGaps := a[last].FirstSeq >= b[before].FirstSeq && isBelow(enclosing, own, Counts.gaps)
		hasFewer := !e.isDue(b.Newest()) && isBelow(own, enclosing, func(c Counts) uint64 { return c.Messages })
		if !hasMoreGaps && !hasFewer {
			break
		}
		switch readings := min(len(own), len(enclosing)); {
		case readings >= bandReadings:
			evidence = max(Likely, evidenceOver(a[last].From.Sub(a[first].From)))
		case readings >= likelyBandReadings:
			evidence = Likely
		default:
			evidence = Faint
		}
	}
	return evidence
}

// isBelow reports whether a quantity is lower in each reading of low than in each reading of high.
func isBelow(low, high History, of func(Counts) uint64) bool {
	var highestOfLow uint64
	for _, r := range low {
		highestOfLow = max(highestOfLow, of(r.Counts))
	}
	return !slices.ContainsFunc(high, func(r Reading) bool { return of(r.Counts) <= highestOfLow })
}
