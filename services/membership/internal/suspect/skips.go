package suspect

import (
	"time"

	"unibus.internal/services/membership/internal/storecheck"
)

// This file finds the consumers that may have skipped a message, because a short replica has led them. No server remembers which
// messages a consumer has delivered, so all that can be seen is who led it while it passed them.

// sighting is a consumer at one reading.
type sighting struct {
	seq, count uint64 // its position, and the number of its deliveries
	isLedHere  bool
}

// consumerLog is what a node has seen of one consumer.
type consumerLog struct {
	last     sighting
	passed   SeqRange // under this node's lead, without a delivery for each
	reported SeqRange
}

// Leads follows the consumers of the replicas that may be short. The zero value is ready for use.
type Leads struct {
	byStream map[string]map[string]consumerLog // by ID and name
}

// Observe notes who leads the consumers of these streams, and forgets all other streams.
func (l *Leads) Observe(node string, streams []Stream) {
	byStream := map[string]map[string]consumerLog{}
	for _, s := range streams {
		logs := map[string]consumerLog{}
		for name, log := range l.byStream[s.ID()] { // a server that restarts lists none for a while
			if log.passed.Last > 0 || len(s.Consumers) == 0 {
				logs[name] = log
			}
		}
		for _, c := range s.Consumers {
			now := sighting{seq: c.Delivered.Seq, count: c.Delivered.Count, isLedHere: c.isLedBy(node)}
			if before, wasSeen := l.byStream[s.ID()][c.Name]; c.Config.Durable != "" {
				logs[c.Name] = before.after(now, wasSeen)
			}
		}
		byStream[s.ID()] = logs
	}
	l.byStream = byStream
}

func (c consumerLog) after(now sighting, wasSeen bool) consumerLog {
	before := c.last
	c.last = now
	hasDeliveredAll := wasSeen && now.seq+before.count <= before.seq+now.count
	if now.seq <= before.seq || hasDeliveredAll || (!now.isLedHere && !before.isLedHere) {
		return c
	}
	if c.passed.Last == 0 {
		c.passed.First = before.seq + 1
	}
	c.passed.Last = now.seq
	return c
}

// NewSkips returns the consumers of a short replica that have passed some of the messages that it may lack, unless it has returned
// them with the same messages before.
func (l *Leads) NewSkips(s Suspect, now time.Time) (skips []storecheck.Skip) {
	for name, log := range l.byStream[s.ID()] {
		skipped := SeqRange{First: max(log.passed.First, s.Lacking.First), Last: min(log.passed.Last, s.Lacking.Last)}
		if !s.IsShort() || skipped.First > skipped.Last || skipped == log.reported {
			continue
		}
		log.reported = skipped
		l.byStream[s.ID()][name] = log
		skips = append(skips, storecheck.Skip{Stream: s.ID(), Consumer: name, First: skipped.First, Last: skipped.Last, Found: now.UTC()})
	}
	return skips
}
