package alerts

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/bus"
)

// Limits on the lines of a notification, and on the bytes of each: ntfy accepts 4,095 bytes in total.
const maxSummaryLines, maxLineBytes = 12, 250

// Summary returns the text of a user's single notification for the room.
func (s *State) Summary() string {
	var unacked, acked []string
	for _, a := range s.open {
		switch {
		case a.AutoGranted:
			acked = append(acked, a.Text)
		case a.AckedBy == "":
			unacked = append(unacked, a.Text)
		default:
			acked = append(acked, a.AckedBy+" has it: "+a.Text)
		}
	}
	lines := append(unacked, acked...)
	if len(lines) == 0 {
		lines = []string{cmp.Or(s.lastEvent, "Nothing is open.")}
	}
	more := len(lines) - maxSummaryLines
	lines = lines[:min(len(lines), maxSummaryLines)]
	for i, line := range lines {
		lines[i] = strings.ToValidUTF8(line, "\uFFFD")
		if short := bus.Beginning(lines[i], maxLineBytes); short != lines[i] {
			lines[i] = short + "…"
		}
	}
	if more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(lines, "\n")
}
