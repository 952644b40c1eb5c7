package suspect

import (
	"slices"
	"time"

	"unibus.internal/bus/stream"
)

// This file determines from message counts whether one replica is missing messages that another has.
//
// The nodes count at different moments, and the number of messages rises and falls. But the number of removed messages
// and the first sequence number only grow, and all replicas remove the same messages. So a replica is missing messages
// if it has removed more than a peer has at a later time. In a busy stream, a small loss is hidden by the messages
// removed between the two readings. It still shows if all of one replica's counts lie outside the range (band) of the
// peer's counts.

// Evidence is how strongly the counts indicate that a replica is missing messages. Higher values are stronger.
type Evidence int

// The values of Evidence.
const (
	Unknown Evidence = iota // the replicas cannot be compared yet
	None
	Faint   // healthy replicas of a busy stream often look like this
	Likely  // worth counting more often
	Certain // enough to give up leadership
	Lasting // it has outlasted the time that a server needs to remove messages kept by mistake, as after a crash
)

const (
	// removalDelay is how much later the peer must have been counted for a difference to be meaningful. Some removals
	// bypass the stream's Raft log: those caused by an acknowledgement in an interest stream, or by new settings.
	removalDelay = time.Second
	// expiryDelay replaces removalDelay while messages expire, which each replica does by its own clock and timer.
	expiryDelay = stream.ClockTolerance + 4*time.Second

	// The readings that show a loss must span these times to count as Certain or Lasting.
	certainTime = 4 * time.Second
	lastingTime = 15 * time.Second

	// bandReadings is how many readings of each replica must lie in separate ranges before the evidence can exceed
	// Likely. Healthy replicas do that by chance once in 600,000 tries. likelyBandReadings is the minimum for Likely.
	bandReadings       = 10
	likelyBandReadings = 5
)

// Expiry holds the stream settings that make each replica remove messages on its own timer.
type Expiry struct {
	MaxAge   time.Duration `json:"max_age"`
	AllowTTL bool          `json:"allow_msg_ttl"`
}

// mayBeExpiring reports whether the replica may have held a message that was about to expire at the time of r.
func (e Expiry) mayBeExpiring(r Reading) bool {
	hasNoAge := r.Applied == 0 && r.OldestAge == 0 // as in the periodic counts of a room
	return e.AllowTTL || (e.MaxAge > 0 && (hasNoAge || time.Duration(r.OldestAge)*time.Second >= e.MaxAge-expiryDelay))
}

// holdsExpiredMessage reports whether the replica had kept an expired message. Its expiry timer can be a whole period
// late.
func (e Expiry) holdsExpiredMessage(r Reading) bool {
	return r.IsOverdue || (e.MaxAge > 0 && time.Duration(r.OldestAge)*time.Second > e.MaxAge+time.Second)
}

// LossEvidence returns how strongly the readings indicate that replica is missing messages that peer has. It returns
// Unknown if the two can't be compared yet. It does no I/O.
func LossEvidence(replica, peer History, expiry Expiry) Evidence {
	if !replica.isCurrent() || !peer.isCurrent() {
		return Unknown
	}
	if areEqual(replica, peer) {
		return None
	}

	// Counts from a replica that was behind may be arbitrarily old, so ignore them.
	replica = slices.DeleteFunc(slices.Clone(replica), func(r Reading) bool { return r.IsBehind })
	peer = slices.DeleteFunc(slices.Clone(peer), func(r Reading) bool { return r.IsBehind })

	// Take the stronger of two signs: the replica has removed more messages than the peer, or its counts stay outside
	// the range of the peer's.
	removalEvidence := evidenceFromRemovals(replica, peer, expiry)
	if removalEvidence == Unknown {
		return Unknown
	}
	return max(removalEvidence, evidenceFromRanges(replica, peer, expiry))
}

// precedes reports whether r was taken at least delay before later, and at no later position of the stream.
func (r Reading) precedes(later Reading, delay time.Duration) bool {
	isEarlierInLog := later.Applied == 0 || r.Committed <= later.Applied
	return !r.To.Add(delay).After(later.From) && isEarlierInLog && r.LastSeq <= later.LastSeq
}

// newestBefore returns the index of the newest reading that was taken at least delay before later, or -1.
func (h History) newestBefore(later Reading, delay time.Duration) int {
	i := len(h) - 1
	for i >= 0 && !h[i].precedes(later, delay) {
		i--
	}
	return i
}

// evidenceFromRemovals returns the evidence that replica has lost messages. Both arguments are series of message counts
// (readings). Replicas remove the same messages, so it is a sign of loss if replica lacks messages that peer still had
// a little later. The longer this has held without interruption, the stronger the evidence. The result is Unknown if no
// reading of replica is early enough to compare.
func evidenceFromRemovals(replica, peer History, expiry Expiry) Evidence {
	if _, ok := replica.readingToCompare(peer.Newest(), expiry); !ok {
		return Unknown
	}

	// Pair each of the peer's readings, newest first, with an earlier reading of the replica. Stop at the first one
	// that has no partner or shows no loss.
	var showingLoss []Reading // readings of replica, newest first
	for _, peerReading := range slices.Backward(peer) {
		reading, ok := replica.readingToCompare(peerReading, expiry)
		if !ok || !reading.lacksMessagesOf(peerReading, expiry) {
			break
		}
		showingLoss = append(showingLoss, reading)
	}
	if len(showingLoss) == 0 {
		return None
	}

	// A single pair makes a loss Likely. Stronger evidence takes time.
	newest, oldest := showingLoss[0], showingLoss[len(showingLoss)-1]
	visibleFor := newest.From.Sub(oldest.From)
	return max(Likely, evidenceForDuration(visibleFor))
}

// readingToCompare returns the newest reading that can be compared with a peer's reading, if there is one. It must be
// somewhat older than the peer's, because replicas don't remove messages at the same instant.
func (h History) readingToCompare(peerReading Reading, expiry Expiry) (reading Reading, ok bool) {
	delay := removalDelay
	if expiry.mayBeExpiring(peerReading) {
		delay = expiryDelay
	}

	i := h.newestBefore(peerReading, delay)
	if i < 0 {
		return Reading{}, false
	}
	return h[i], true
}

// lacksMessagesOf reports whether r, a reading of one replica's message counts, shows that the replica is missing
// messages. later is a reading that was taken afterwards from a peer, which still had those messages.
func (r Reading) lacksMessagesOf(later Reading, expiry Expiry) bool {
	if expiry.holdsExpiredMessage(later) {
		return false // the peer's extra messages may just be expired ones
	}

	hasRemovedMore := r.removedCount() > later.removedCount() // lost messages count as removed
	startsLater := later.Messages > 0 && r.FirstSeq > later.FirstSeq

	// The replica has applied at least as much of the Raft log as the peer, yet has an older last message.
	hasLostNewest := later.Applied > 0 && r.Applied >= later.Committed && r.LastSeq < later.LastSeq
	return hasRemovedMore || startsLater || hasLostNewest
}

// evidenceForDuration returns the strength of the evidence for a loss that has been visible for the given duration.
func evidenceForDuration(duration time.Duration) Evidence {
	switch {
	case duration >= lastingTime:
		return Lasting
	case duration >= certainTime:
		return Certain
	}
	return None
}

// evidenceFromRanges returns the evidence that replica has lost messages in a busy stream, where single readings of the
// message counts can't be compared because they fluctuate. It compares ranges instead: it finds the longest series of
// replica's newest readings that all have fewer messages, or all have more gaps, than every reading of peer over the
// same period. A longer series is stronger evidence.
func evidenceFromRanges(replica, peer History, expiry Expiry) Evidence {
	// Start at replica's last reading from before the peer's newest. With per-message TTLs, each replica removes
	// messages by its own timer, so the ranges prove nothing.
	last := replica.newestBefore(peer.Newest(), 0)
	if last < 0 || expiry.AllowTTL {
		return None
	}

	// Extend the series backwards, one reading at a time, for as long as the two ranges stay apart.
	evidence := None
	for first := last; first >= 0; first-- {
		peerFirst := peer.newestBefore(replica[first], 0)
		if peerFirst < 0 {
			break
		}
		series := replica[first : last+1]
		peerSeries := peer[peerFirst:]

		// Older messages that only the replica has would add gaps too, so compare gaps only if it has none of those.
		// Compare the number of messages only if none are expiring.
		hasMoreGaps := replica[last].FirstSeq >= peer[peerFirst].FirstSeq && isAlwaysLower(peerSeries, series, Counts.gapCount)
		hasFewer := !expiry.mayBeExpiring(peer.Newest()) && isAlwaysLower(series, peerSeries, func(c Counts) uint64 { return c.Messages })
		if !hasMoreGaps && !hasFewer {
			break
		}

		// A short series can be separate by chance, so the evidence depends on the number of readings.
		switch readings := min(len(series), len(peerSeries)); {
		case readings >= bandReadings:
			evidence = max(Likely, evidenceForDuration(replica[last].From.Sub(replica[first].From)))
		case readings >= likelyBandReadings:
			evidence = Likely
		default:
			evidence = Faint
		}
	}

	return evidence
}

// isAlwaysLower reports whether quantity is lower in every reading of low than in any reading of high.
func isAlwaysLower(low, high History, quantity func(Counts) uint64) bool {
	var highestOfLow uint64
	for _, r := range low {
		highestOfLow = max(highestOfLow, quantity(r.Counts))
	}
	return !slices.ContainsFunc(high, func(r Reading) bool { return quantity(r.Counts) <= highestOfLow })
}
