// Package links detects broken and congested network links between nodes.
//
// It uses only the health reports that the nodes already exchange, so it adds no traffic. Each report
// lists the peers that the node hears from. For each peer, it gives an offset: how far the peer's timestamps are from
// the node's own clock. An offset is the network delay plus the difference between the two clocks. Adding the offsets
// from both ends of a link cancels out the clock difference and gives the round-trip time.
package links

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	// slowRoundTrip is a round-trip time that distance alone can't explain.
	slowRoundTrip = time.Second
	// congestionGrace is how long a link must be slow before it is reported. After a process pause or a clock jump, it
	// looks slow for two reports.
	congestionGrace = 6 * time.Second
	// congestionMemory is how long a slow round trip explains missing reports, and so how long a queue may grow between two reports.
	congestionMemory = 20 * time.Second
	// recoveryTime is how long a link must be healthy before its congestion is over, because applications send in
	// batches.
	recoveryTime = 5 * time.Second
	// cutGrace is how long two running nodes must miss each other's reports. When a node starts or dies, its peers
	// notice at different times.
	cutGrace = 12 * time.Second
)

// Report is the last report of a node.
type Report struct {
	Node    string
	Ahead   map[string]int64 // clock offsets in ms (see protocol.NodeReport); omits peers not heard from recently
	IsFresh bool             // the report arrived recently
}

// hears reports whether the node that sent r has recently heard from node.
func (r Report) hears(node string) bool {
	_, hasReading := r.Ahead[node]
	return r.IsFresh && hasReading
}

func (r Report) misses(node string) bool { return r.IsFresh && !r.hears(node) }

// Watcher tracks the state of all links. The zero value is ready for use.
type Watcher struct {
	links  map[[2]string]link
	faults []bus.LinkFault
}

// link is the recent past of a link.
type link struct {
	missingSince      time.Time // since when one node has missed the other's reports, although both run
	slowSince, slowAt time.Time // the first and the last slow round trip of a congestion
	congestion        bus.LinkFault
}

// Observe updates the list of congested and broken links between nodes. reports must have the latest report of every
// node, including this one, sorted by name. Call it every few seconds.
func (w *Watcher) Observe(reports []Report, now time.Time) {
	// A node is running if any node has heard from it recently.
	isRunning := func(node Report) bool {
		return node.IsFresh || slices.ContainsFunc(reports, func(other Report) bool { return other.hears(node.Node) })
	}

	previous := w.links
	w.links = map[[2]string]link{}
	w.faults = nil
	for i, a := range reports {
		for _, b := range reports[i+1:] {
			pair := [2]string{a.Node, b.Node}
			state := previous[pair]
			state.updateCongestion(a, b, now)
			state.updateMissing(isRunning(a) && isRunning(b) && (a.misses(b.Node) || b.misses(a.Node)), now) // the link may be cut if both nodes run but one gets no reports from the other
			w.links[pair] = state

			switch {
			case state.slowAt.Sub(state.slowSince) >= congestionGrace: // round trips have been slow for long enough
				w.faults = append(w.faults, state.congestion)
			case !state.missingSince.IsZero() && now.Sub(state.missingSince) >= cutGrace:
				w.faults = append(w.faults, bus.LinkFault{From: a.Node, To: b.Node, State: bus.LinkCut})
			}
		}
	}
}

// Faults returns the faults that have lasted, as of the last Observe.
func (w *Watcher) Faults() []bus.LinkFault { return slices.Clone(w.faults) }

func (l *link) updateMissing(isMissing bool, now time.Time) {
	switch {
	case !isMissing:
		l.missingSince = time.Time{}
	case l.missingSince.IsZero():
		l.missingSince = now
	}
}

// updateCongestion tracks how long the round trip between nodes a and b has been slow, based on their latest reports.
func (l *link) updateCongestion(a, b Report, now time.Time) {
	// Ahead says how far a peer's clock seems to be ahead when its report arrives, so a delay makes it negative. Each
	// one-way delay includes the true difference between the clocks, which cancels out in the sum.
	isMeasured := a.hears(b.Node) && b.hears(a.Node)
	delayToA := -a.Ahead[b.Node]
	delayToB := -b.Ahead[a.Node]
	sinceSlow := now.Sub(l.slowAt) // slowAt is the last slow round trip, and slowSince the first

	switch {
	case isMeasured && delayToA+delayToB > slowRoundTrip.Milliseconds():
		if sinceSlow > congestionMemory {
			l.slowSince = now // a new congestion begins
		}
		l.slowAt = now
		l.congestion = bus.LinkFault{From: a.Node, To: b.Node, State: bus.LinkCongested, DelayMS: delayToA + delayToB}
		if delayToA > delayToB { // report the slower direction
			l.congestion.From = b.Node
			l.congestion.To = a.Node
		}
	case sinceSlow > congestionMemory, isMeasured && sinceSlow > recoveryTime:
		// The last slow round trip was long ago, or the link has recovered.
		l.slowSince = time.Time{}
		l.slowAt = time.Time{}
	}
}
