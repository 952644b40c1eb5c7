package history

import (
	"strconv"
	"strings"

	"unibus.internal/bus"
)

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
// were deleted on purpose, from bus.Room.Hidden. Read oldest and deleted after the messages, or a message that was
// removed in between looks lost.
func Unexplained(missing Gap, oldest uint64, deleted bus.Sequences) []Gap {
	var lost []Gap
	nextUnexplained := max(missing.First, oldest, 1)

	// deleted is an ascending list of numbers and ranges, such as "7 12-14".
	for part := range strings.FieldsSeq(string(deleted)) {
		deletedRange := parseGap(part)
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

// parseGap parses a sequence number ("7") or a range ("12-14"). For any other input it returns the zero Gap, which
// covers no message.
func parseGap(s string) Gap {
	low, high, isRange := strings.Cut(s, "-")
	if !isRange {
		high = low
	}

	first, err1 := strconv.ParseUint(low, 10, 63)
	last, err2 := strconv.ParseUint(high, 10, 63)
	if err1 != nil || err2 != nil {
		return Gap{}
	}
	return Gap{first, last}
}
