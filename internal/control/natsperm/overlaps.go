package natsperm

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// maxOverlaps bounds the patterns that WithOverlaps adds in one direction.
const maxOverlaps = 32

// WithOverlaps prepares r for being intersected with other, by adding the subjects that their allow patterns have in
// common as patterns of their own. The result allows exactly what r does.
//
// For example, r allows orders.*.created and other allows orders.eu.>. Intersect keeps only patterns
// that both sides allow in full, so it would drop both. WithOverlaps adds orders.eu.created to r, and that pattern
// survives.
//
// Intersect can't be changed to do this itself, because every release of unibus must derive the same permissions from a
// stored record.
func WithOverlaps(r, other bus.AccountRights) bus.AccountRights {
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()

	expanded := r
	expanded.Publish.Allow = slices.Concat(r.Publish.Allow, partialOverlaps(publish.Allow, otherPublish.Allow))
	expanded.Subscribe.Allow = slices.Concat(r.Subscribe.Allow, partialOverlaps(subscribe.Allow, otherSubscribe.Allow))

	// Give up if the added patterns are invalid or might allow more than r does.
	if expanded.Validate() != nil || !Includes(r, expanded) {
		return r
	}
	return expanded
}

// partialOverlaps intersects each pattern in first with each pattern in second, and returns up to maxOverlaps results
// that neither list already contains. It skips patterns that have a queue group.
func partialOverlaps(first, second []string) (overlaps []string) {
	for _, a := range first {
		for _, b := range second {
			overlap, ok := wildcard.Intersect(a, b)
			if !ok || wildcard.HasQueue(a) || wildcard.HasQueue(b) || len(overlaps) == maxOverlaps {
				continue
			}
			isListed := slices.Contains(first, overlap) || slices.Contains(second, overlap) || slices.Contains(overlaps, overlap)
			if !isListed {
				overlaps = append(overlaps, overlap)
			}
		}
	}
	return overlaps
}
