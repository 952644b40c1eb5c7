package history

import "unibus.internal/bus"

// Gap is an inclusive range of sequence numbers.
type Gap struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// Unexplained returns the parts of missing that were removed neither by retention nor by a deletion, in ascending
// order. Any such part proves that acknowledged messages were lost.
//
// missing is a range in which no replica stores a message. oldest is the first sequence number of the room's stream.
// Retention removes only the oldest messages, so it accounts for everything below that. deleted lists the messages that
// were deleted on purpose (bus.Room.Hidden), and the numbers that a restore skipped (stream.Skipped). Read oldest and
// deleted after the messages, or a message that was removed in between looks lost.
func Unexplained(missing Gap, oldest uint64, deleted bus.Sequences) []Gap {
	var lost []Gap
	nextUnexplained := max(missing.First, oldest, 1)

	for _, deletedRange := range GapsOf(deleted) {
		if deletedRange.First > missing.Last {
			break
		}
		if deletedRange.First > nextUnexplained {
			lost = append(lost, Gap{nextUnexplained, deletedRange.First - 1})
		}
		nextUnexplained = max(nextUnexplained, deletedRange.Last+1)
	}

	if nextUnexplained <= missing.Last {
		lost = append(lost, Gap{nextUnexplained, missing.Last})
	}
	return lost
}

// GapsOf returns the ranges of a set of sequence numbers, in ascending order.
func GapsOf(set bus.Sequences) (gaps []Gap) {
	for first, last := range set.Ranges() {
		gaps = append(gaps, Gap{first, last})
	}
	return gaps
}
