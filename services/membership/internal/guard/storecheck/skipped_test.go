package storecheck

import "testing"

// The numbers that a restore has skipped must neither inflate a replica's loss, nor count towards a limit that could explain it.
func TestSkippedSequencesAreNoMessages(t *testing.T) {
	s := snapshot{firstSeq: 3, lastSeq: 1_000_001, deleted: []SeqRange{{6, 999_999}}}
	for _, c := range []struct {
		after, last uint64
		want        int64
	}{{0, 1_000_001, 5}, {4, 1_000_001, 3}, {5, 999_999, 0}, {999_999, 1_000_004, 5}, {7, 5, 0}} {
		if got := s.countAfter(c.after, c.last); got != c.want {
			t.Errorf("%d messages follow %d up to %d, want %d", got, c.after, c.last, c.want)
		}
	}
}
