package suspect

import (
	"slices"
	"time"

	"unibus.internal/internal/natsd/stream"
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

	// minReadingsAboveLikely is how many readings of each replica must lie in separate ranges before the evidence can exceed
	// Likely. Healthy replicas do that by chance once in 600,000 tries. minReadingsForLikely is the minimum for Likely.
	minReadingsAboveLikely = 10
	minReadingsForLikely   = 5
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

// evidenceFromRemovals returns how strong the evidence is that replica has lost messages that peer still has. Both
// arguments are series of readings (message counts), oldest first.
//
// Healthy replicas remove the same messages. So if 10 messages are gone from replica, and a second later only 7 are
// gone from peer, then replica seems to have lost 3. The result is:
//
//   - Unknown, if replica has no reading early enough to compare with peer's newest.
//   - None, if that newest pair shows no loss.
//   - Likely, Certain or Lasting, in rising order, depending on how long every pair has shown a loss.
func evidenceFromRemovals(replica, peer History, expiry Expiry) Evidence {
	if _, ok := replica.readingToCompare(peer.Newest(), expiry); !ok {
		return Unknown
	}

	// Go back in time for as long as the loss stays visible. Compare each of the peer's readings with one that replica
	// took a little earlier.
	var readingsWithLoss []Reading // readings of replica, newest first
	for _, peerReading := range slices.Backward(peer) {
		reading, hasPair := replica.readingToCompare(peerReading, expiry)
		if !hasPair || !reading.lacksMessagesOf(peerReading, expiry) {
			break
		}
		readingsWithLoss = append(readingsWithLoss, reading)
	}
	if len(readingsWithLoss) == 0 {
		return None
	}

	// From is when a reading began. A loss that has been visible only briefly is still Likely.
	newest, oldest := readingsWithLoss[0], readingsWithLoss[len(readingsWithLoss)-1]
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

// lacksMessagesOf reports whether one replica is missing messages that a peer still had afterwards. r is a reading of
// the replica's message counts, and later is the peer's later reading. Any one of three signs is enough.
func (r Reading) lacksMessagesOf(later Reading, expiry Expiry) bool {
	if expiry.holdsExpiredMessage(later) {
		return false // the peer's extra messages may just be expired ones
	}

	// More messages are gone from the replica than from the peer. removedCount is LastSeq minus Messages, so it
	// includes lost messages.
	hasRemovedMore := r.removedCount() > later.removedCount()

	// The peer still has older messages than the replica's first.
	startsLater := later.Messages > 0 && r.FirstSeq > later.FirstSeq

	// The replica has applied at least as much of the Raft log as the peer, yet its last message is older. Each reading
	// was taken at some log index between its Applied and its Committed, so compare the replica's lower bound with the
	// peer's upper bound. Applied is 0 if a reading comes without log indexes.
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

// evidenceFromRanges returns how strong the evidence is that replica has lost messages in a busy stream. replica and
// peer are series of readings (message counts), oldest first.
//
// In a busy stream the counts fluctuate, so single readings can't be compared, but their ranges can. For example, if
// replica held 40 to 45 messages during a period in which peer held 50 to 58, replica has probably lost some. Gaps
// (missing sequence numbers between the first and last message) are compared in the same way.
//
// The longer the ranges have stayed apart, the stronger the evidence: None, Faint, Likely, Certain, then Lasting.
func evidenceFromRanges(replica, peer History, expiry Expiry) Evidence {
	// The period ends at replica's last reading from before the peer's newest. With per-message TTLs, each replica
	// removes messages by its own timer, so the ranges prove nothing.
	last := replica.newestBefore(peer.Newest(), 0 /* delay */)
	if last < 0 || expiry.AllowTTL {
		return None
	}

	// Move the start of the period back, one reading at a time, until the ranges overlap.
	evidence := None
	for first := last; first >= 0; first-- {
		// The peer's series must enclose the replica's in time, so it starts with an earlier reading.
		peerFirst := peer.newestBefore(replica[first], 0 /* delay */)
		if peerFirst < 0 {
			break
		}
		replicaSeries := replica[first : last+1]
		peerSeries := peer[peerFirst:]

		// Is the peer's number of gaps always lower than the replica's? Ask only if the replica starts no earlier than
		// the peer, because extra old messages can add gaps too.
		hasMoreGaps := replica[last].FirstSeq >= peer[peerFirst].FirstSeq && isAlwaysLower(peerSeries, replicaSeries, Counts.gapCount)

		// Is the replica's number of messages always lower than the peer's? Ask only if no messages are expiring.
		hasFewer := !expiry.mayBeExpiring(peer.Newest()) && isAlwaysLower(replicaSeries, peerSeries, func(c Counts) uint64 { return c.Messages })
		if !hasMoreGaps && !hasFewer {
			break
		}

		// Short series can be apart by chance. Evidence above Likely needs many readings, and also depends on the time
		// between the first and the last (From is when a reading began).
		switch readings := min(len(replicaSeries), len(peerSeries)); {
		case readings >= minReadingsAboveLikely:
			evidence = max(Likely, evidenceForDuration(replica[last].From.Sub(replica[first].From)))
		case readings >= minReadingsForLikely:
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
