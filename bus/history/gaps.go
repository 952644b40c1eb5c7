package history

import (
	"strconv"
	"strings"

	"unibus.internal/bus"
)

// Gap is a range of sequence numbers, both included.
type Gap struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// Unexplained returns the parts of a gap that neither retention nor a deletion explains, in
// ascending order. They prove that confirmed messages were lost.
//
// missing is a range of which no replica stores a message. oldest is the first sequence of the
// room's stream: retention only ever removes the oldest messages, so it explains everything
// below. deleted is bus.Room.Hidden. Read both after the messages, or a message that was
// removed in between looks lost.
func Unexplained(missing Gap, oldest uint64, deleted bus.Sequences) []Gap {
	var lost []Gap
	next := max(missing.First, oldest, 1)
	for part := range strings.FieldsSeq(string(deleted)) {
		d := parseGap(part)
		if d.First > missing.Last {
			break
		}
		if d.First > next {
			lost = append(lost, Gap{next, d.First - 1})
		}
		next = max(next, d.Last+1)
	}
	if next <= missing.Last {
		lost = append(lost, Gap{next, missing.Last})
	}
	return lost
}

// parseGap parses "7" or "12-14". Anything else is the zero Gap, which explains nothing.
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
