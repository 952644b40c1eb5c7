package bus

import (
	"slices"

	"unibus.internal/bus/internal/wildcard"
)

// maxOverlaps bounds the patterns that WithOverlaps adds in one direction.
const maxOverlaps = 32

// WithOverlaps returns rights that allow the same as r, and also name what their allowed patterns share with those of other:
// orders.eu.created for orders.*.created and orders.eu.>. [AccountRights.Intersect] then keeps that. It must not find overlaps
// itself, because the services of all releases have to read the same rights from a stored record.
func (r AccountRights) WithOverlaps(other AccountRights) AccountRights {
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	spelled := r
	spelled.Publish.Allow = slices.Concat(r.Publish.Allow, partialOverlaps(publish.Allow, otherPublish.Allow))
	spelled.Subscribe.Allow = slices.Concat(r.Subscribe.Allow, partialOverlaps(subscribe.Allow, otherSubscribe.Allow))
	if spelled.Validate() != nil || !r.Includes(spelled) {
		return r
	}
	return spelled
}

// partialOverlaps returns what the plain patterns of two lists share, unless one of the lists names it.
func partialOverlaps(ours, theirs []string) (overlaps []string) {
	for _, a := range ours {
		for _, b := range theirs {
			both, ok := wildcard.Intersect(a, b)
			if !ok || hasQueue(a) || hasQueue(b) || len(overlaps) == maxOverlaps {
				continue
			}
			if !slices.Contains(ours, both) && !slices.Contains(theirs, both) && !slices.Contains(overlaps, both) {
				overlaps = append(overlaps, both)
			}
		}
	}
	return overlaps
}
