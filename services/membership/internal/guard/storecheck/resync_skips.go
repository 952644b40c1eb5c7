package storecheck

import (
	"context"
	"slices"
	"time"
)

// This file records the consumers that were led by a replica with missing messages, so that the warning survives a
// restart of the node.

// MaxSkips is how many consumers a store remembers. The membership service's log lists all of them.
const MaxSkips = 50

// Skip records that a consumer may have skipped messages between First and Last, because it was led by a replica that
// was missing some of them.
type Skip struct {
	Stream   string    `json:"stream"` // the stream's ID
	Consumer string    `json:"consumer"`
	First    uint64    `json:"first"`
	Last     uint64    `json:"last"`
	FoundAt  time.Time `json:"found"`
}

// AddSkip returns a copy of skips that includes skip, a range of messages that a consumer may have skipped. If the
// consumer is already listed, its range is widened. A new consumer is dropped if there are already MaxSkips.
func AddSkip(skips []Skip, skip Skip) []Skip {
	skips = slices.Clone(skips)
	i := slices.IndexFunc(skips, func(s Skip) bool { return s.Stream == skip.Stream && s.Consumer == skip.Consumer })
	switch {
	case i < 0 && len(skips) < MaxSkips:
		skips = append(skips, skip)
	case i >= 0 && (skip.First < skips[i].First || skip.Last > skips[i].Last):
		skip.First = min(skip.First, skips[i].First)
		skip.Last = max(skip.Last, skips[i].Last)
		skips[i] = skip
	}
	return skips
}

// SkipsWith returns the saved list of consumers that may have skipped messages, merged with newSkips. It leaves out
// entries of newSkips that were found before an operator last cleared the list, so that they don't come back.
func (rs *ResyncState) SkipsWith(newSkips []Skip) []Skip {
	skips := rs.Skips
	for _, skip := range newSkips {
		if skip.FoundAt.After(rs.SkipsClearedAt) {
			skips = AddSkip(skips, skip)
		}
	}
	return skips
}

// saveSkipWarnings durably records the consumers that may have skipped messages, because they were led by a replica with
// missing messages. It takes them from order, the membership service's instruction for resyncing such replicas, and
// adds them to the store's ResyncState. order may be nil.
func (s *Store) saveSkipWarnings(order *ResyncOrder) error {
	if order == nil {
		return nil
	}

	state := s.readResyncState().OrDefault()
	skips := state.SkipsWith(order.Skips)
	if slices.Equal(skips, state.Skips) {
		return nil
	}

	state.Skips = skips
	return s.saveResyncState(&state)
}

// clearSkips clears the warnings about consumers that may have skipped messages.
func (s *Store) clearSkips(ctx context.Context) error {
	return s.updateResyncState(ctx, func(state *ResyncState) {
		state.Skips = nil
		state.SkipsClearedAt = s.now().UTC()
	})
}
