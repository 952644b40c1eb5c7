package storecheck

import (
	"context"
	"slices"
	"time"
)

// This file remembers which consumers a short replica has led, so that the warning outlasts a restart of the node.

// MaxSkips is how many consumers a store remembers. The log of the membership service has all.
const MaxSkips = 50

// Skip says that a consumer has passed messages while a replica that lacked some of them led it.
type Skip struct {
	Stream   string    `json:"stream"` // its ID
	Consumer string    `json:"consumer"`
	First    uint64    `json:"first"`
	Last     uint64    `json:"last"`
	FoundAt  time.Time `json:"found"`
}

// AddSkip returns skips with a new one, or with a wider range for its consumer. It does not modify skips.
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

// SkipsWith returns the remembered skips together with those of others that no operator has cleared.
func (d *ResyncState) SkipsWith(others []Skip) []Skip {
	skips := d.Skips
	for _, skip := range others {
		if skip.FoundAt.After(d.SkipsClearedAt) {
			skips = AddSkip(skips, skip)
		}
	}
	return skips
}

func (s *Store) saveSkips(order *ResyncOrder) error {
	if order == nil {
		return nil
	}
	d := s.readResyncState().OrDefault()
	skips := d.SkipsWith(order.Skips)
	if slices.Equal(skips, d.Skips) {
		return nil
	}
	d.Skips = skips
	return s.saveResyncState(&d)
}

// clearSkips is Clear for SuspectStreams.
func (s *Store) clearSkips(ctx context.Context) error {
	return s.updateResyncState(ctx, func(d *ResyncState) {
		d.Skips = nil
		d.SkipsClearedAt = s.now().UTC()
	})
}
