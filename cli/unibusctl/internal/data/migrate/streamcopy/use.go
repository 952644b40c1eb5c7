package streamcopy

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/term"
)

// This file tells whether programs have used a stream between two moments.

// creationTolerance is by how much the replicas of one stream may differ about its time of creation.
const creationTolerance = time.Minute

// describeUse returns what programs have done to a stream that was once as before, or "" if it has at most lost what expires.
func describeUse(before fingerprint, now *streamInfo) string {
	after := now.fingerprint()
	switch {
	case after.Created.Sub(before.Created).Abs() > creationTolerance, after.LastSeq < before.LastSeq:
		return "it was made anew"
	case after.LastSeq > before.LastSeq:
		return "it has stored " + term.Pluralize(after.LastSeq-before.LastSeq, "message")
	case after.Messages < before.Messages && !now.Config.Expires():
		return "it has lost " + term.Pluralize(before.Messages-after.Messages, "message")
	case after.Settings != before.Settings:
		return "its settings were changed"
	}
	for _, name := range slices.Sorted(maps.Keys(after.Consumers)) {
		was, isKnown := before.Consumers[name]
		switch is := after.Consumers[name]; {
		case !isKnown:
			return fmt.Sprintf("its consumer %s is new", name)
		case is.hasMovedFrom(was, after.Messages < before.Messages):
			return fmt.Sprintf("its consumer %s has moved on", name)
		case is.Settings != was.Settings:
			return fmt.Sprintf("its consumer %s was changed", name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(before.Consumers)) {
		if _, isLeft := after.Consumers[name]; !isLeft && !before.Consumers[name].Expires {
			return fmt.Sprintf("its consumer %s was deleted", name)
		}
	}
	return ""
}
