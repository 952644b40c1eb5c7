package streamcopy

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/wording"
)

// This file compares the streams in the old cluster with their copies in unibus. It changes nothing.

// Comparison is the result of comparing one stream in the old cluster and in unibus.
type Comparison struct {
	Stream    string               `json:"stream"`
	Old       *Extent              `json:"old" doc:"The stream's state in the old cluster, if that responded."`
	New       *Extent              `json:"new" doc:"The stream's state in unibus, if it exists and responded."`
	Consumers []ConsumerComparison `json:"consumers"`
	Problems  []string             `json:"problems"`
	// Notes describes differences that may be harmless, and anything that couldn't be compared.
	Notes []string `json:"notes,omitempty" doc:"Differences that may be harmless, and anything that couldn't be compared."`
	// IsUnknown is set if one side didn't respond.
	IsUnknown bool `json:"unknown,omitempty" doc:"True if one of the clusters didn't respond."`
}

// Extent is the size of a stream on one side.
type Extent struct {
	Messages uint64 `json:"messages"`
	LastSeq  uint64 `json:"last_seq"`
	// StoredSince is the number of messages that it has stored since the copy. It is nil if the ledger does not have the copy.
	StoredSince *uint64 `json:"stored_since_copy" doc:"How many messages were stored since the copy was made, if that is known."`
}

// ConsumerComparison is one consumer of the old stream on both sides.
type ConsumerComparison struct {
	Consumer string    `json:"consumer"`
	Old      Position  `json:"old"`
	New      *Position `json:"new"` // nil if unibus lacks it
}

// Position is a consumer's progress on one side, in stream sequences.
type Position struct {
	Delivered      uint64 `json:"delivered"`
	AckFloor       uint64 `json:"ack_floor"`
	Unacknowledged int    `json:"unacknowledged"`
}

func positionOf(c jsapi.ConsumerInfo) Position {
	return Position{Delivered: c.Delivered.Stream, AckFloor: c.AckFloor.Stream, Unacknowledged: c.Unacknowledged}
}

// Check compares each selected stream of the old account with its copy in unibus. Applications may be using unibus
// meanwhile.
func Check(ctx context.Context, s Sides) ([]Comparison, error) {
	names, unibusNames, err := s.listStreams(ctx)
	if err != nil {
		return nil, err
	}

	comparisons := make([]Comparison, len(names))
	streamio.ForEach(names, maxConcurrentQueries, func(i int, name string) {
		c := &comparisons[i]
		*c = Comparison{Stream: name, Consumers: []ConsumerComparison{}, Problems: []string{}}
		if err := s.compare(ctx, c, slices.Contains(unibusNames, name)); err != nil {
			c.IsUnknown = true
			c.addProblem("%v", err)
		}
	})
	return comparisons, ctx.Err()
}

func (c *Comparison) addProblem(format string, args ...any) {
	c.Problems = append(c.Problems, fmt.Sprintf(format, args...))
}

func (c *Comparison) addNote(format string, args ...any) {
	c.Notes = append(c.Notes, fmt.Sprintf(format, args...))
}

// compare fills in c by comparing the stream c.Stream in the old cluster with its copy in unibus. Differences are
// recorded in c. An error means that one side couldn't be read.
func (s Sides) compare(ctx context.Context, c *Comparison, isListedInUnibus bool) (err error) {
	// Read the unibus side first, so that a message that expires between the two reads doesn't appear to be missing
	// from it.
	var p streamPair
	var unibusErr error
	if isListedInUnibus {
		p.unibus, unibusErr = fetchUnibusStream(ctx, s.New, c.Stream)
	}
	if p.old, err = fetchStream(ctx, s.Old, c.Stream); err != nil {
		return s.wrapOldError(ctx, err)
	}
	c.Old = &Extent{Messages: p.old.State.Messages, LastSeq: p.old.State.LastSeq}

	if unibusErr != nil {
		return fmt.Errorf("unibus: %w", unibusErr)
	}
	if p.unibus == nil {
		c.addProblem("unibus lacks it")
		return nil
	}

	// If the ledger (the local record of the copies) knows this copy, leave out the messages that the old server has
	// stored by itself since then. They don't count as a difference.
	if entry, ok := s.Ledger.find(p.unibus); ok {
		p.record = &entry
		p.old = s.withoutServerWrites(ctx, entry.Old, p.old)
		if p.old.State.LastSeq < c.Old.LastSeq {
			c.addNote("since the copy, the old server has stored %s of its own in it", wording.Pluralize(c.Old.LastSeq-p.old.State.LastSeq, "message"))
		}
	}

	c.compareStates(p)
	if len(c.Problems) == 0 {
		if err := s.compareMessages(ctx, c, p); err != nil {
			return err
		}
	}
	c.compareConsumers(p)
	c.noteOriginsAndReplicas(p.unibus)
	return s.compareFirstAndLast(ctx, c, p)
}

// compareStates is part of checking a migrated stream. It compares the stream in the old cluster with its copy in
// unibus, fills in the counts in c, and records each reason why applications can't switch to the copy yet.
func (c *Comparison) compareStates(pair streamPair) {
	oldState, unibusState := pair.old.State, pair.unibus.State
	c.New = &Extent{Messages: unibusState.Messages, LastSeq: unibusState.LastSeq}

	// A rehearsal leaves the copy inactive ("inert"): it accepts no messages until the final run of the migration.
	if pair.unibus.isInactiveCopy() {
		c.addProblem("its copy is inert, until a final run has finished")
	}
	if pair.unibus.Created.Equal(pair.old.Created) { // a real copy has a later creation time
		c.addProblem("both logins lead to the same stream")
	}

	// If the copy mirrors or sources a stream in another account, it must be told where to resume. That stays pending
	// until the other account is migrated, and this one is run again.
	if pair.record != nil && len(pair.record.PendingPositions) > 0 {
		c.addProblem("it gets nothing from another account, until a final run has followed that account's")
	}

	// pair.record describes the old stream at the time of the copy. Count the messages that each side has stored since
	// then. min keeps the subtractions from going below zero.
	if pair.record != nil {
		copiedSeq := pair.record.Old.LastSeq
		c.Old.StoredSince = new(oldState.LastSeq - min(oldState.LastSeq, copiedSeq))
		c.New.StoredSince = new(unibusState.LastSeq - min(unibusState.LastSeq, copiedSeq))
		if activity := describeActivity(pair.record.Old, pair.old); activity != "" {
			c.addProblem("since the copy, %s in the old cluster", activity)
			return // this already explains any difference in the last sequences
		}
	}

	if unibusState.LastSeq < oldState.LastSeq {
		c.addProblem("it ends with message %d in the old cluster, and with %d in unibus", oldState.LastSeq, unibusState.LastSeq)
	}
}

// noteOriginsAndReplicas adds notes if the stream in unibus has a disconnected mirror or source, or fewer than three
// replicas.
func (c *Comparison) noteOriginsAndReplicas(unibusStream *streamInfo) {
	for _, o := range unibusStream.originInfos() {
		if !isConnected(o) {
			c.addNote("in unibus it gets nothing from its origin %s", o.Name)
		}
	}
	if unibusStream.Config.Replicas < clusterReplicas {
		c.addNote("in unibus it has only %s", wording.Pluralize(unibusStream.Config.Replicas, "replica"))
	}
}

// compareConsumers adds the position of each of the old stream's consumers on both sides to c. It records a problem if
// a consumer is missing from unibus, hasn't been fully activated, or is behind.
func (c *Comparison) compareConsumers(p streamPair) {
	for _, old := range p.old.consumers {
		compared := ConsumerComparison{Consumer: old.Name, Old: positionOf(old)}
		copied, exists := p.unibus.consumer(old.Name)
		if exists {
			compared.New = new(positionOf(copied))
		}
		c.Consumers = append(c.Consumers, compared)
		// A copied consumer may have been rewound to its ack floor. It is behind only if it hasn't even delivered what
		// the old consumer has acknowledged.
		isBehind := copied.Delivered.Stream < old.AckFloor.Stream && copied.Delivered.Consumer < old.AckFloor.Consumer
		switch {
		case !exists && jsapi.ConsumerConfigOf(old.Config).InactiveThreshold == 0:
			c.addProblem("unibus lacks its consumer %s", old.Name)
		case !exists:
			c.addNote("unibus lacks its consumer %s, which may have expired", old.Name)
		case streamio.IsHeld(copied) && !p.unibus.isInactiveCopy(): // its inactive threshold is still extended for the migration
			c.addProblem("its consumer %s lacks its inactive_threshold, until a final run has finished", old.Name)
		case isBehind:
			c.addProblem("its consumer %s has acknowledged up to message %d in the old cluster, and is at %d in unibus",
				old.Name, old.AckFloor.Stream, copied.Delivered.Stream)
		}
	}
}

// compareFirstAndLast compares the first and the last message in the range that both sides share, and records a problem
// in c if they differ. Two messages are enough to recognize a copy, because each copy was read back in full when it was
// made. The range ends where the copy ended, if the ledger has a record of that. Without a record, it reaches further,
// and so also shows whether both sides have stored different messages since the copy.
func (s Sides) compareFirstAndLast(ctx context.Context, c *Comparison, p streamPair) error {
	first := max(p.old.State.FirstSeq, p.unibus.State.FirstSeq, 1)
	last := min(p.old.State.LastSeq, p.unibus.State.LastSeq)
	if p.record != nil {
		last = min(last, p.record.Old.LastSeq)
	}
	if first > last {
		return nil
	}

	for _, seq := range slices.Compact([]uint64{first, last}) {
		old, isInOld, err := s.Old.NextMessage(ctx, c.Stream, seq)
		if err != nil {
			return s.wrapOldError(ctx, err)
		}
		copied, isInUnibus, err := s.New.NextMessage(ctx, c.Stream, seq)
		if err != nil {
			return fmt.Errorf("unibus: %w", err)
		}

		// NextMessage skips deleted messages, so check that both sides returned the same sequence, within the range.
		isOnBothSides := isInOld && isInUnibus && old.Seq == copied.Seq && old.Seq <= last
		// Headers are not compared, because the copy may have changed those that the server sets.
		if isOnBothSides && (old.Nanos != copied.Nanos || old.Subject != copied.Subject || !bytes.Equal(old.Data, copied.Data)) {
			c.addProblem("its message %d is another in unibus", old.Seq)
			return nil
		}
	}
	return nil
}

// Differences turns the result of Check into an error: bus.Conflict if any stream has a problem, otherwise
// bus.Unavailable if any couldn't be compared, and otherwise nil.
func Differences(all []Comparison) error {
	var differing, unknown []string
	for _, c := range all {
		switch {
		case c.IsUnknown:
			unknown = append(unknown, c.Stream)
		case len(c.Problems) > 0:
			differing = append(differing, c.Stream)
		}
	}

	if len(differing) > 0 {
		return bus.E(bus.Conflict, "these streams have not moved completely: %s",
			strings.Join(differing, ", ")).
			WithHint("stop the applications that still use the old cluster, and run migrate copy with --final. " +
				"That won't replace any stream already used in unibus")
	}
	if len(unknown) > 0 {
		return bus.E(bus.Unavailable, "the check is incomplete, because these streams were not compared: %s", strings.Join(unknown, ", ")).
			WithHint("repeat the command")
	}
	return nil
}
