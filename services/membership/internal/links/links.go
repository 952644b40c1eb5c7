// Package links detects broken and congested network links between nodes.
//
// It uses only the health reports that nodes of every release already exchange, so it adds no traffic. Each report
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
	// slowRoundTrip is more than any distance explains.
	slowRoundTrip = time.Second
	// congestionGrace is how long a link must be slow. After a pause of a process, or a step of a clock, it seems so for two reports.
	congestionGrace = 6 * time.Second
	// congestionMemory is how long a slow round trip explains missing reports, and so how long a queue may grow between two reports.
	congestionMemory = 20 * time.Second
	// recoveryTime is how long a link must be well before its congestion is over. Programs send in batches.
	recoveryTime = 5 * time.Second
	// cutGrace is how long two running nodes must miss each other. One that starts or dies does so for the others at different times.
	cutGrace = 12 * time.Second
)

// Report is the last report of a node.
type Report struct {
	Node    string
	Ahead   map[string]int64 // see bus.NodeReport; it lacks the nodes from which no report has come lately
	IsFresh bool             // it has come lately
}

func (r Report) hears(node string) bool {
	_, hasReading := r.Ahead[node]
	return r.IsFresh && hasReading
}

func (r Report) misses(node string) bool { return r.IsFresh && !r.hears(node) }

// Watcher follows all links. The zero value is ready for use.
type Watcher struct {
	links  map[[2]string]link
	faults []bus.LinkFault
}

// link is the recent past of a link.
type link struct {
	missingSince      time.Time // since when an end misses the other, although both run
	slowSince, slowAt time.Time // the first and the last slow round trip of a congestion
	congestion        bus.LinkFault
}

// Observe takes the reports of all nodes, sorted by name, with that of this node. Call it every few seconds.
func (w *Watcher) Observe(reports []Report, now time.Time) {
	runs := func(node Report) bool {
		return node.IsFresh || slices.ContainsFunc(reports, func(other Report) bool { return other.hears(node.Node) })
	}
	past := w.links
	w.links = map[[2]string]link{}
	w.faults = nil
	for i, a := range reports {
		for _, b := range reports[i+1:] {
			ends := [2]string{a.Node, b.Node}
			l := past[ends]
			l.noteRoundTrip(a, b, now)
			l.noteMissing(runs(a) && runs(b) && (a.misses(b.Node) || b.misses(a.Node)), now)
			w.links[ends] = l
			switch {
			case l.slowAt.Sub(l.slowSince) >= congestionGrace:
				w.faults = append(w.faults, l.congestion)
			case !l.missingSince.IsZero() && now.Sub(l.missingSince) >= cutGrace:
				w.faults = append(w.faults, bus.LinkFault{From: a.Node, To: b.Node, State: bus.LinkCut})
			}
		}
	}
}

// Faults returns the faults that have lasted, as of the last Observe.
func (w *Watcher) Faults() []bus.LinkFault { return slices.Clone(w.faults) }

func (l *link) noteMissing(isMissing bool, now time.Time) {
	switch {
	case !isMissing:
		l.missingSince = time.Time{}
	case l.missingSince.IsZero():
		l.missingSince = now
	}
}

func (l *link) noteRoundTrip(a, b Report, now time.Time) {
	isMeasured := a.hears(b.Node) && b.hears(a.Node)
	toA := -a.Ahead[b.Node]
	toB := -b.Ahead[a.Node]
	sinceSlow := now.Sub(l.slowAt)
	switch {
	case isMeasured && toA+toB > slowRoundTrip.Milliseconds():
		if sinceSlow > congestionMemory {
			l.slowSince = now
		}
		l.slowAt = now
		l.congestion = bus.LinkFault{From: a.Node, To: b.Node, State: bus.LinkCongested, DelayMS: toA + toB}
		if toA > toB {
			l.congestion.From = b.Node
			l.congestion.To = a.Node
		}
	case sinceSlow > congestionMemory, isMeasured && sinceSlow > recoveryTime:
		l.slowSince = time.Time{}
		l.slowAt = time.Time{}
	}
}
