package suspect

import (
	"time"

	"unibus.internal/services/membership/internal/guard/storecheck"
)

// This file finds consumers that may have skipped a message because they were led by a replica with missing messages.
// No server remembers which messages a consumer has delivered, so the only clue is which node led the consumer while it
// moved past them.

// consumerSample is the state of a consumer at one poll.
type consumerSample struct {
	streamSeq, deliveries uint64 // its position in the stream, and its total number of deliveries
	isLedHere             bool
}

// consumerHistory is what a node has seen of one consumer.
type consumerHistory struct {
	last            consumerSample
	possiblySkipped SeqRange // passed while this node led the consumer, with fewer deliveries than messages
	reported        SeqRange // the range that NewSkips last returned
}

// SkipDetector watches the consumers of replicas that may be missing messages. The zero value is ready for use.
type SkipDetector struct {
	byStream map[string]map[string]consumerHistory // by stream ID and consumer name
}

// Observe records the positions of the streams' durable consumers, and whether node (the local node) leads them, so
// that NewSkips can tell what they may have skipped. It forgets all other streams.
func (d *SkipDetector) Observe(node string, streams []Stream) {
	byStream := map[string]map[string]consumerHistory{}
	for _, s := range streams {
		// Carry over the history of consumers that may have skipped something, even if the server no longer lists them.
		// If the stream lists no consumers, keep them all, because a restarting server lists none for a while.
		histories := map[string]consumerHistory{}
		for name, history := range d.byStream[s.ID()] {
			if history.possiblySkipped.Last > 0 || len(s.Consumers) == 0 {
				histories[name] = history
			}
		}

		for _, c := range s.Consumers {
			sample := consumerSample{streamSeq: c.Delivered.Seq, deliveries: c.Delivered.Count, isLedHere: c.isLedBy(node)}

			// Add a sample to the history of each durable consumer.
			if previous, wasSeen := d.byStream[s.ID()][c.Name]; c.Config.Durable != "" {
				histories[c.Name] = previous.withSample(sample, wasSeen)
			}
		}
		byStream[s.ID()] = histories
	}
	d.byStream = byStream
}

// withSample returns the consumer's history updated with a new sample of its state. If the consumer's position advanced
// by more than the number of messages it delivered, it may have skipped some. That range is added to possiblySkipped,
// provided that this node led the consumer in the new or the previous sample. wasSeen is false for a consumer's first
// sample.
func (c consumerHistory) withSample(sample consumerSample, wasSeen bool) consumerHistory {
	previous := c.last
	c.last = sample

	// Equivalent to "position advanced <= deliveries made", but without unsigned subtraction.
	hasDeliveredAll := wasSeen && sample.streamSeq+previous.deliveries <= previous.streamSeq+sample.deliveries
	if sample.streamSeq <= previous.streamSeq || hasDeliveredAll || (!sample.isLedHere && !previous.isLedHere) {
		return c
	}

	if c.possiblySkipped.Last == 0 {
		c.possiblySkipped.First = previous.streamSeq + 1
	}
	c.possiblySkipped.Last = sample.streamSeq
	return c
}

// NewSkips returns the consumers that may have skipped messages because the local replica (suspect) had lost them.
// These are consumers that this node led while they moved through the lost range. A consumer is returned again only if
// its skipped range has changed. Nothing is returned unless the loss is confirmed.
func (d *SkipDetector) NewSkips(suspect Suspect, now time.Time) (skips []storecheck.Skip) {
	for consumer, history := range d.byStream[suspect.ID()] {
		skipped := SeqRange{
			First: max(history.possiblySkipped.First, suspect.LostRange.First),
			Last:  min(history.possiblySkipped.Last, suspect.LostRange.Last),
		}
		if !suspect.HasConfirmedLoss() || skipped.First > skipped.Last || skipped == history.reported {
			continue
		}

		history.reported = skipped
		d.byStream[suspect.ID()][consumer] = history
		skips = append(skips, storecheck.Skip{
			Stream: suspect.ID(), Consumer: consumer, First: skipped.First, Last: skipped.Last, FoundAt: now.UTC(),
		})
	}
	return skips
}
