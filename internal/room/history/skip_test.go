package history

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// A restored room continues at the time in microseconds, and lists what it has skipped. Below level 13, it only continues
// after its last deleted message.
func TestExtentToRestore(t *testing.T) {
	now := time.UnixMicro(1_000_000)
	for name, c := range map[string]struct {
		saved   stream.Extent
		deleted bus.Sequences
		level   stream.Level
		want    stream.Extent
	}{
		"messages": {
			stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 5},
			"1 7", stream.Level13,
			stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 999_999, Skipped: "6-999999"},
		},
		"no messages": {
			stream.Extent{FirstSeq: 6, LastSeq: 5},
			"", stream.Level13,
			stream.Extent{FirstSeq: 1_000_000, LastSeq: 999_999, Skipped: "6-999999"},
		},
		"restored before": {
			stream.Extent{Messages: 4, FirstSeq: 3, LastSeq: 500, Skipped: "6-499"},
			"", stream.Level13,
			stream.Extent{Messages: 4, FirstSeq: 3, LastSeq: 999_999, Skipped: "6-499 501-999999"},
		},
		"restored before, and unused since": {
			stream.Extent{Messages: 3, FirstSeq: 3, LastSeq: 499, Skipped: "6-499"},
			"", stream.Level13,
			stream.Extent{Messages: 3, FirstSeq: 3, LastSeq: 999_999, Skipped: "6-999999"},
		},
		"the clock is behind a deleted message": {
			stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 5},
			"2000001", stream.Level13,
			stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 1_099_513_627_776, Skipped: "6-1099513627776"},
		},
		"level 12": {
			stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 9}, "7", stream.Level12, stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 9},
		},
		"level 12, deleted since": {
			stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 5}, "1 7", stream.Level12, stream.Extent{Messages: 2, FirstSeq: 3, LastSeq: 7},
		},
		"level 12, no messages": {stream.Extent{FirstSeq: 6, LastSeq: 5}, "7", stream.Level12, stream.Extent{FirstSeq: 8, LastSeq: 7}},
	} {
		if got := ExtentToRestore(c.saved, c.deleted, c.level, now); got != c.want {
			t.Errorf("%s: restores %+v, want %+v", name, got, c.want)
		}
	}
}

// JavaScript represents whole numbers exactly only below 2^53.
func TestSequencesFitJavaScript(t *testing.T) {
	if got := unusedSequence(time.Date(2250, 1, 1, 0, 0, 0, 0, time.UTC), 5); got >= 1<<53 {
		t.Errorf("in the year 2250, a restored room continues at %d", got)
	}
}
