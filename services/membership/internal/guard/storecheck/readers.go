package storecheck

import (
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// A consumer's leader reads from its own node's replica, and silently skips what it can't read. This file tracks how
// far each consumer has read through blocks that were afterwards found intact. When damage is found, the membership
// service can then tell which consumers may have skipped it.

// newConsumerAge is the age up to which a newly seen consumer is tracked from its starting point, instead of its
// current position.
const newConsumerAge = 2 * time.Minute

// consumerProgress is what the ledger knows about one consumer.
type consumerProgress struct {
	Delivered     uint64    `json:"delivered"`            // the newest message that it has delivered
	OldestUnacked uint64    `json:"unfinished,omitempty"` // its oldest message without an ack, which it may read again
	Verified      uint64    `json:"verified"`             // the messages up to here were found intact after it had read them
	Since         time.Time `json:"since,omitzero"`       // it read the later messages after this time; zero if unknown
}

// Exposure describes which consumers may have read past the messages that a replica has lost.
type Exposure struct {
	Lost      []SeqRange        `json:"lost"`
	Consumers map[string]Cursor `json:"consumers"`
	Since     time.Time         `json:"since,omitzero"` // a consumer that is not listed was created after this time; zero if unknown

	// Reached has the newest message that each consumer had read when the server stopped with the damaged files, so it
	// read no later message from them. Reached is nil while the server is running, and omits consumers whose own files
	// don't show their position.
	Reached map[string]uint64 `json:"reached,omitempty"`
}

// Cursor records that a consumer skipped nothing up to sequence number After, and read any later messages after the
// time Since.
type Cursor struct {
	After uint64    `json:"after"`
	Since time.Time `json:"since,omitzero"` // zero if unknown
}

// readConsumers reads the state files of the stream's consumers, and records their positions in in.nextLedger. If
// damage is found later, those positions show which consumers may have skipped lost messages.
//
// Each consumer has two positions. Delivered is how far it has read. Verified is how far the messages were found intact
// after it had read them. With Verified 80 and Delivered 100, it may have skipped some of 81 to 100. Since is a time
// before it read those.
func (in *inspection) readConsumers() error {
	dir := filepath.Join(in.streamDir, "obs")
	names, err := listDir(dir)
	in.nextLedger.ConsumerPositions = nil
	if err != nil || len(names) == 0 {
		in.consumerStates = nil
		return err
	}

	positions := map[string]consumerProgress{}
	states := map[string]*cachedFile[consumerState]{}
	in.newConsumers = map[string]uint64{} // consumers that the last check didn't know, with their starting positions
	for _, name := range names {
		// Reuse the cached state file from the last check.
		states[name] = in.consumerStates[name]
		if states[name] == nil {
			states[name] = &cachedFile[consumerState]{}
		}

		progress, isKnown := in.ConsumerPositions[name]
		state, err := states[name].load(filepath.Join(dir, name, stateFile), parseConsumerState)
		switch {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, errBadState):
			// Keep the old position. A running server has the state in memory, so a bad file does no harm yet.
			if isKnown {
				positions[name] = progress
			}
			continue
		case err != nil:
			return err
		case !isKnown: // start with no unverified reads
			progress.Verified = in.initialVerifiedSeq(filepath.Join(dir, name), state)
			progress.Delivered = progress.Verified
			in.newConsumers[name] = progress.Verified
		}

		// progress still has the old positions here. If they were equal, any unverified reads happened after the last
		// inspection.
		if progress.Verified == progress.Delivered {
			progress.Since = in.verifiedAt
		}

		// Now update the positions. Before the server starts, the consumer's Raft log is read too, and may be ahead of
		// the file.
		progress.Delivered = max(state.delivered.stream, in.loggedSeqByConsumer[name])
		progress.OldestUnacked = state.oldestPending()
		progress.Verified = min(progress.Verified, progress.Delivered) // a consumer can be rewound or recreated
		positions[name] = progress
	}

	in.nextLedger.ConsumerPositions = positions
	in.consumerStates = states
	return nil
}

// initialVerifiedSeq returns the sequence number after which a newly seen consumer's reads are tracked, in case those
// messages later turn out to be damaged. dir is the consumer's directory. For a recently created consumer, the result
// is where it started. For an older one, or if its deliver policy doesn't reveal the start, it is the current position.
func (in *inspection) initialVerifiedSeq(dir string, state consumerState) uint64 {
	config, err := readConsumerConfig(dir)
	isNew := err == nil && in.now.Sub(config.Created) < newConsumerAge
	if !isNew || config.DeliverPolicy == "new" || config.DeliverPolicy == "last" {
		return state.delivered.stream
	}
	return max(config.StartSeq, 1) - 1
}

// advanceVerifiedPositions records which of each consumer's reads are now known to have been safe. If a message is
// found intact after it was delivered, the consumer can't have skipped it, whatever damage is found later.
//
// For example, a consumer is Verified up to 80 and has Delivered up to 100. If this inspection has read 81 to 100 from
// disk, Verified becomes 100. If it left out the block that starts at 91, Verified becomes 90.
func (in *inspection) advanceVerifiedPositions() {
	if len(in.nextLedger.ConsumerPositions) == 0 {
		return
	}

	// Messages after this one are new since the previous inspection, so this inspection has certainly read them.
	previousLastSeq := highestSeq(in.Blocks)
	for name, progress := range in.nextLedger.ConsumerPositions {
		// Older messages were read only if their block was read in full. b.Read is the time when that last happened.
		// Stop before the first block with unverified deliveries that wasn't read in full just now.
		verified := progress.Delivered
		for _, b := range in.nextLedger.Blocks {
			if b.hasMessagesIn(progress.Verified, min(progress.Delivered, previousLastSeq)) && !b.Read.Equal(in.now) {
				verified = max(progress.Verified, b.First-1)
				break
			}
		}

		progress.Verified = verified
		if verified == progress.Delivered {
			progress.Since = time.Time{} // Since dates the unverified reads, and none are left
		}
		in.nextLedger.ConsumerPositions[name] = progress
	}
}

// hasUnverifiedReads reports whether a consumer has read messages from b since they were last found intact.
func (l *ledger) hasUnverifiedReads(b *block) bool {
	for progress := range maps.Values(l.ConsumerPositions) {
		if b.hasMessagesIn(progress.Verified, progress.Delivered) {
			return true
		}
	}
	return false
}

// exposure returns the facts needed to decide which consumers may have skipped lost messages: the ranges that the
// inspection found lost, and where the consumers were at that point. If earlier is not nil, it keeps those positions
// and adds the new ranges. It returns nil if no messages are lost, or if the stream isn't in the account that holds the
// rooms.
func (in *inspection) exposure(earlier *Exposure) *Exposure {
	exposure := Exposure{Consumers: in.cursors(), Since: in.verifiedAt}
	if earlier != nil {
		exposure = *earlier
		exposure.Lost = slices.Clone(exposure.Lost)
	}

	// Add the lost ranges that aren't covered yet.
	for _, finding := range in.findings {
		for _, lost := range finding.lost {
			coversLost := func(r SeqRange) bool { return r.First <= lost.First && lost.Last <= r.Last }
			if !slices.ContainsFunc(exposure.Lost, coversLost) {
				exposure.Lost = append(exposure.Lost, lost)
			}
		}
	}
	if len(exposure.Lost) == 0 || in.Account != sys.UserAccount {
		return nil
	}

	exposure.Lost = limitRanges(exposure.Lost)

	// Once the server has stopped, the consumers' Raft logs show the last message that each can have read from the
	// damaged files.
	if in.serverStopped {
		exposure.Reached = in.loggedSeqByConsumer
	}
	return &exposure
}

// limitRanges shortens a long list of lost ranges in place by merging the last ones, which can only overstate the loss.
func limitRanges(ranges []SeqRange) []SeqRange {
	const maxRanges = 64
	if len(ranges) <= maxRanges {
		return ranges
	}

	merged := &ranges[maxRanges-1]
	for _, r := range ranges[maxRanges:] {
		merged.First = min(merged.First, r.First)
		merged.Last = max(merged.Last, r.Last)
	}
	return ranges[:maxRanges]
}

// cursors returns, by consumer name, the position up to which the consumer has certainly read only intact messages, and
// a time after which it read any later ones. Together they show whether it can have skipped messages that were lost.
func (in *inspection) cursors() map[string]Cursor {
	cursors := map[string]Cursor{}
	for name, after := range in.newConsumers {
		cursors[name] = Cursor{After: after, Since: in.verifiedAt}
	}

	for name, progress := range in.ConsumerPositions {
		cursor := Cursor{After: progress.Verified, Since: progress.Since}
		if progress.OldestUnacked > 0 { // an unacknowledged message may be read again
			cursor.After = min(cursor.After, progress.OldestUnacked-1)
		}
		if progress.Verified == progress.Delivered { // it had no unverified reads at the last inspection
			cursor.Since = in.verifiedAt
		}
		cursors[name] = cursor
	}
	return cursors
}
