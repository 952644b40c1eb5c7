package streamcopy

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file compares the streams of both sides. It changes nothing.

// Comparison is one stream on both sides.
type Comparison struct {
	Stream    string               `json:"stream"`
	Old       *Extent              `json:"old"` // nil if it does not answer
	New       *Extent              `json:"new"` // nil if unibus lacks it, or it does not answer
	Consumers []ConsumerComparison `json:"consumers"`
	Problems  []string             `json:"problems"`
	// Notes are differences that need not be faults, and what could not be compared.
	Notes []string `json:"notes,omitempty"`
	// IsUnknown is set if a side has not answered.
	IsUnknown bool `json:"unknown,omitempty"`
}

// Extent is a stream on one side.
type Extent struct {
	Messages uint64 `json:"messages"`
	LastSeq  uint64 `json:"last_seq"`
	// StoredSince is the number of messages that it has stored since the copy. It is nil if the ledger does not have the copy.
	StoredSince *uint64 `json:"stored_since_copy"`
}

// ConsumerComparison is one consumer of the old stream on both sides.
type ConsumerComparison struct {
	Consumer string    `json:"consumer"`
	Old      Position  `json:"old"`
	New      *Position `json:"new"` // nil if unibus lacks it
}

// Position is a consumer on one side, in sequences of its stream.
type Position struct {
	Delivered      uint64 `json:"delivered"`
	AckFloor       uint64 `json:"ack_floor"`
	Unacknowledged int    `json:"unacknowledged"`
}

func positionOf(c jsapi.ConsumerInfo) Position {
	return Position{Delivered: c.Delivered.Stream, AckFloor: c.AckFloor.Stream, Unacknowledged: c.Unacknowledged}
}

// Check compares each selected stream of the old account with unibus. Programs may be using unibus meanwhile.
func Check(ctx context.Context, s Sides) ([]Comparison, error) {
	names, hereNames, err := s.listStreams(ctx)
	if err != nil {
		return nil, err
	}
	all := make([]Comparison, len(names))
	streamio.ForEach(names, maxConcurrentQueries, func(i int, name string) {
		c := &all[i]
		*c = Comparison{Stream: name, Consumers: []ConsumerComparison{}, Problems: []string{}}
		if err := s.compare(ctx, c, slices.Contains(hereNames, name)); err != nil {
			c.IsUnknown = true
			c.addProblem("%v", err)
		}
	})
	return all, ctx.Err()
}

func (c *Comparison) addProblem(format string, args ...any) {
	c.Problems = append(c.Problems, fmt.Sprintf(format, args...))
}

func (c *Comparison) addNote(format string, args ...any) {
	c.Notes = append(c.Notes, fmt.Sprintf(format, args...))
}

func (s Sides) compare(ctx context.Context, c *Comparison, isListed bool) (err error) {
	var p streamPair
	var hereErr error
	if isListed { // first, so that what expires meanwhile is not missed here
		p.unibus, hereErr = fetchUnibusStream(ctx, s.New, c.Stream)
	}
	if p.old, err = fetchStream(ctx, s.Old, c.Stream); err != nil {
		return s.wrapOldError(ctx, err)
	}
	c.Old = &Extent{Messages: p.old.State.Messages, LastSeq: p.old.State.LastSeq}
	if hereErr != nil {
		return fmt.Errorf("unibus: %w", hereErr)
	}
	if p.unibus == nil {
		c.addProblem("unibus lacks it")
		return nil
	}
	if found, ok := s.Ledger.find(p.unibus); ok {
		p.record = &found
		if p.old = s.withoutServerWrites(ctx, found.Old, p.old); p.old.State.LastSeq < c.Old.LastSeq {
			c.addNote("since the copy, the old server has stored %s of its own in it", term.Pluralize(c.Old.LastSeq-p.old.State.LastSeq, "message"))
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
	return s.compareEnds(ctx, c, p)
}

func (c *Comparison) compareStates(p streamPair) {
	old, here := p.old.State, p.unibus.State
	c.New = &Extent{Messages: here.Messages, LastSeq: here.LastSeq}
	if p.unibus.isInactiveCopy() {
		c.addProblem("its copy is inert, until a final run has finished")
	}
	if p.unibus.Created.Equal(p.old.Created) {
		c.addProblem("both logins lead to the same stream")
	}
	if p.record != nil && len(p.record.Unplaced) > 0 {
		c.addProblem("it gets nothing from another account, until a final run has followed that account's")
	}
	if p.record != nil {
		end := p.record.Old.LastSeq
		c.Old.StoredSince = new(old.LastSeq - min(old.LastSeq, end))
		c.New.StoredSince = new(here.LastSeq - min(here.LastSeq, end))
		if use := describeUse(p.record.Old, p.old); use != "" {
			c.addProblem("since the copy, %s in the old cluster", use)
			return
		}
	}
	if here.LastSeq < old.LastSeq {
		c.addProblem("it ends with message %d in the old cluster, and with %d in unibus", old.LastSeq, here.LastSeq)
	}
}

func (c *Comparison) noteOriginsAndReplicas(here *streamInfo) {
	for _, o := range here.originInfos() {
		if !isConnected(o) {
			c.addNote("in unibus it gets nothing from its origin %s", o.Name)
		}
	}
	if here.Config.Replicas < clusterReplicas {
		c.addNote("in unibus it has only %s", term.Pluralize(here.Config.Replicas, "replica"))
	}
}

func (c *Comparison) compareConsumers(p streamPair) {
	for _, old := range p.old.consumers {
		compared := ConsumerComparison{Consumer: old.Name, Old: positionOf(old)}
		here, exists := p.unibus.consumer(old.Name)
		if exists {
			compared.New = new(positionOf(here))
		}
		c.Consumers = append(c.Consumers, compared)
		// A consumer that was rewound to its ack floor has fewer deliveries than the old one, but not fewer than the old
		// one has acknowledged.
		isBehind := here.Delivered.Stream < old.AckFloor.Stream && here.Delivered.Consumer < old.AckFloor.Consumer
		switch {
		case !exists && jsapi.ConsumerConfigOf(old.Config).InactiveThreshold == 0:
			c.addProblem("unibus lacks its consumer %s", old.Name)
		case !exists:
			c.addNote("unibus lacks its consumer %s, which may have expired", old.Name)
		case streamio.IsHeld(here) && !p.unibus.isInactiveCopy():
			c.addProblem("its consumer %s lacks its inactive_threshold, until a final run has finished", old.Name)
		case isBehind:
			c.addProblem("its consumer %s has acknowledged up to message %d in the old cluster, and is at %d in unibus",
				old.Name, old.AckFloor.Stream, here.Delivered.Stream)
		}
	}
}

// compareEnds compares the first and the last message that both sides may have. That is enough to recognize a copy,
// because each copy was read back in full when it was made. Without a record in the ledger, it also shows whether both
// sides have stored different messages since the copy.
func (s Sides) compareEnds(ctx context.Context, c *Comparison, p streamPair) error {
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
		here, isHere, err := s.New.NextMessage(ctx, c.Stream, seq)
		if err != nil {
			return fmt.Errorf("unibus: %w", err)
		}
		isOnBothSides := isInOld && isHere && old.Seq == here.Seq && old.Seq <= last
		// Headers are not compared, because the copy may have changed those that the server sets.
		if isOnBothSides && (old.Nanos != here.Nanos || old.Subject != here.Subject || !bytes.Equal(old.Data, here.Data)) {
			c.addProblem("its message %d is another in unibus", old.Seq)
			return nil
		}
	}
	return nil
}

// Differences returns a bus.Conflict error if a stream has a problem, and otherwise a bus.Unavailable one if a side has not answered.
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
