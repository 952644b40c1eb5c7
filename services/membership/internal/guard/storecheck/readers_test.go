package storecheck

import "testing"

func TestLimitedRangesStillCoverEveryLoss(t *testing.T) {
	var ranges []SeqRange
	for seq := uint64(100); seq > 0; seq-- {
		ranges = append(ranges, SeqRange{10 * seq, 10*seq + 1})
	}

	got := limitRanges(ranges)
	if len(got) != 64 || got[62] != (SeqRange{380, 381}) || got[63] != (SeqRange{10, 371}) {
		t.Errorf("got %v", got)
	}
}
