package storecheck

import (
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/bus/sys"
)

// The leader of a consumer reads its own node's replica, and silently passes over what it cannot read. This file
// follows how far each consumer has come through blocks that were found intact afterwards. When damage is found, the
// membership service can then tell which consumers may have skipped it.

// newConsumerAge is the age up to which a consumer that the check sees for the first time is followed from its start.
const newConsumerAge = 2 * time.Minute

// consumerProgress is what the ledger knows about one consumer.
type consumerProgress struct {
	Delivered     uint64    `json:"delivered"`            // the newest message that it has delivered
	OldestUnacked uint64    `json:"unfinished,omitempty"` // its oldest message without an ack, which it may read again
	Verified      uint64    `json:"verified"`             // the messages up to here were found intact after it had read them
	Since         time.Time `json:"since,omitzero"`       // it has read the later messages after this time; zero if unknown
}

// Exposure says which consumers may have read the messages that a replica has lost.
type Exposure struct {
	Lost      []SeqRange        `json:"lost"`
	Consumers map[string]Cursor `json:"consumers"`
	Since     time.Time         `json:"since,omitzero"` // a consumer that is not listed was created after this time; zero if unknown

	// Reached has the newest message that each consumer had read when the server stopped with the damaged files. The
	// consumer has read no later message from these files. Reached is nil while the server runs, and lacks a consumer
	// whose own files do not show its position.
	Reached map[string]uint64 `json:"reached,omitempty"`
}

// Cursor says that a consumer had skipped nothing up to a sequence number, and reads the later messages after a time.
type Cursor struct {
	After uint64    `json:"after"`
	Since time.Time `json:"since,omitzero"` // zero if unknown
}

// readConsumers notes in nextLedger how far the consumers of the stream have come.
func (in *inspection) readConsumers() error {
	dir := filepath.Join(in.streamDir, "obs")
	names, err := listDir(dir)
	in.nextLedger.ConsumerPositions = nil
	if err != nil || len(names) == 0 {
		in.consumerStates = nil
		return err
	}
	readers := map[string]consumerProgress{}
	states := map[string]*cachedFile[consumerState]{}
	in.newConsumers = map[string]uint64{}
	for _, name := range names {
		states[name] = in.consumerStates[name]
		if states[name] == nil {
			states[name] = &cachedFile[consumerState]{}
		}
		r, known := in.ConsumerPositions[name]
		state, err := states[name].load(filepath.Join(dir, name, stateFile), parseConsumerState)
		switch {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, errBadState): // a running server does not read the file
			if known {
				readers[name] = r
			}
			continue
		case err != nil:
			return err
		case !known:
			r.Verified = in.initialVerifiedSeq(filepath.Join(dir, name), state)
			r.Delivered = r.Verified
			in.newConsumers[name] = r.Verified
		}
		if r.Verified == r.Delivered {
			r.Since = in.verifiedAt
		}
		r.Delivered = max(state.delivered.stream, in.loggedSeqByConsumer[name])
		r.OldestUnacked = state.oldestPending()
		r.Verified = min(r.Verified, r.Delivered) // a consumer can be rewound, or created anew
		readers[name] = r
	}
	in.nextLedger.ConsumerPositions = readers
	in.consumerStates = states
	return nil
}

// initialVerifiedSeq returns the sequence number after which a consumer is followed.
func (in *inspection) initialVerifiedSeq(dir string, state consumerState) uint64 {
	config, err := readConsumerConfig(dir)
	isNew := err == nil && in.now.Sub(config.Created) < newConsumerAge
	if !isNew || config.DeliverPolicy == "new" || config.DeliverPolicy == "last" {
		return state.delivered.stream
	}
	return max(config.StartSeq, 1) - 1
}

// advanceVerifiedPositions moves each reader past the messages that this inspection has read from the disk.
func (in *inspection) advanceVerifiedPositions() {
	if len(in.nextLedger.ConsumerPositions) == 0 {
		return
	}
	lastKnown := highestSeq(in.Blocks) // later messages are new, and were read just now
	for name, r := range in.nextLedger.ConsumerPositions {
		verified := r.Delivered
		for _, b := range in.nextLedger.Blocks {
			if b.hasMessagesIn(r.Verified, min(r.Delivered, lastKnown)) && !b.Read.Equal(in.now) {
				verified = max(r.Verified, b.First-1)
				break
			}
		}
		r.Verified = verified
		if verified == r.Delivered {
			r.Since = time.Time{}
		}
		in.nextLedger.ConsumerPositions[name] = r
	}
}

// hasUnverifiedReads reports whether a consumer has read messages of a block since they were last found intact.
func (l *ledger) hasUnverifiedReads(b *block) bool {
	for r := range maps.Values(l.ConsumerPositions) {
		if b.hasMessagesIn(r.Verified, r.Delivered) {
			return true
		}
	}
	return false
}

// exposure returns what the findings mean for consumers, added to what earlier findings have meant. It is nil if no
// message of a room is lost.
func (in *inspection) exposure(earlier *Exposure) *Exposure {
	const maxRanges = 64
	e := Exposure{Consumers: in.cursors(), Since: in.verifiedAt}
	if earlier != nil {
		e = *earlier
		e.Lost = slices.Clone(e.Lost)
	}
	for _, d := range in.findings {
		for _, lost := range d.lost {
			if !slices.ContainsFunc(e.Lost, func(r SeqRange) bool { return r.First <= lost.First && lost.Last <= r.Last }) {
				e.Lost = append(e.Lost, lost)
			}
		}
	}
	if len(e.Lost) == 0 || in.Account != sys.UserAccount {
		return nil
	}
	for len(e.Lost) > maxRanges {
		last := e.Lost[len(e.Lost)-1]
		merged := &e.Lost[len(e.Lost)-2]
		merged.First = min(merged.First, last.First)
		merged.Last = max(merged.Last, last.Last)
		e.Lost = e.Lost[:len(e.Lost)-1]
	}
	if in.serverStopped {
		e.Reached = in.loggedSeqByConsumer
	}
	return &e
}

// cursors returns the last verified position of each consumer.
func (in *inspection) cursors() map[string]Cursor {
	out := map[string]Cursor{}
	for name, after := range in.newConsumers {
		out[name] = Cursor{After: after, Since: in.verifiedAt}
	}
	for name, r := range in.ConsumerPositions {
		c := Cursor{After: r.Verified, Since: r.Since}
		if r.OldestUnacked > 0 {
			c.After = min(c.After, r.OldestUnacked-1)
		}
		if r.Verified == r.Delivered {
			c.Since = in.verifiedAt
		}
		out[name] = c
	}
	return out
}
