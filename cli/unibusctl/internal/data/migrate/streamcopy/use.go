package streamcopy

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/internal/wording"
)

// This file detects whether applications have used a stream between two points in time.

// creationTolerance is how much the replicas of one stream may disagree about its creation time.
const creationTolerance = time.Minute

// describeActivity describes the first sign that applications have used a stream since an earlier record of its state,
// the fingerprint passed as before. It returns "" if nothing has changed, apart from messages and consumers that may
// have expired.
func describeActivity(before fingerprint, current *streamInfo) string {
	after := current.fingerprint()
	switch {
	case after.Created.Sub(before.Created).Abs() > creationTolerance, after.LastSeq < before.LastSeq:
		return "it was made anew"
	case after.LastSeq > before.LastSeq:
		return "it has stored " + wording.Pluralize(after.LastSeq-before.LastSeq, "message")
	case after.Messages < before.Messages && !current.Config.Expires():
		return "it has lost " + wording.Pluralize(before.Messages-after.Messages, "message")
	case after.Settings != before.Settings:
		return "its settings were changed"
	}

	for _, name := range slices.Sorted(maps.Keys(after.Consumers)) {
		previous, existed := before.Consumers[name]
		switch consumer := after.Consumers[name]; {
		case !existed:
			return fmt.Sprintf("its consumer %s is new", name)
		case consumer.hasMovedFrom(previous, after.Messages < before.Messages): // the second argument says that messages have expired
			return fmt.Sprintf("its consumer %s has moved on", name)
		case consumer.Settings != previous.Settings:
			return fmt.Sprintf("its consumer %s was changed", name)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(before.Consumers)) {
		if _, stillExists := after.Consumers[name]; !stillExists && !before.Consumers[name].Expires {
			return fmt.Sprintf("its consumer %s was deleted", name)
		}
	}
	return ""
}
