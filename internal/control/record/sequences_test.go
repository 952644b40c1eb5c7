package record

import (
	"fmt"
	"slices"
	"testing"

	"unibus.internal/bus"
)

// A set of sequences has one encoding, independent of the order in which they were
// added.
func TestSequences(t *testing.T) {
	for _, order := range [][]uint64{{7, 12, 13, 14, 20}, {20, 14, 12, 13, 7, 13}, {13, 12, 14, 20, 7}} {
		var s bus.Sequences
		for _, seq := range order {
			var err error
			if s, err = s.With(seq, MaxSequences); err != nil || s.Validate() != nil {
				t.Fatalf("%d: %q, %v", seq, s, err)
			}
		}
		if s != "7 12-14 20" {
			t.Errorf("%v: %q", order, s)
		}
	}
	const s = bus.Sequences("7 12-14 20")
	if got := s.Between(13, 20, 10); !slices.Equal(got, []uint64{13, 14, 20}) || !s.Has(7) || s.Has(8) || s.Has(0) {
		t.Errorf("between 13 and 20: %v", got)
	}
	if s.Last() != 20 || bus.Sequences("7 12-14").Last() != 14 || bus.Sequences("").Last() != 0 {
		t.Errorf("the last ones: %d, %d, %d", s.Last(), bus.Sequences("7 12-14").Last(), bus.Sequences("").Last())
	}
	for first, want := range map[uint64]bus.Sequences{0: s, 7: s, 8: "12-14 20", 13: "12-14 20", 21: ""} {
		if got := s.From(first); got != want {
			t.Errorf("from %d: %q, want %q", first, got, want)
		}
	}
	for _, bad := range []bus.Sequences{"0", "7 7", "7 8", "8 7", "7-7", "9-8", " 7", "7 ", "07", "x", "1-18446744073709551615"} {
		if bad.Validate() == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	full, n := bus.Sequences("1"), uint64(3)
	for ; len(full) < bus.MaxDeletedSetBytes-10; n += 2 {
		full += bus.Sequences(fmt.Sprintf(" %d", n))
	}
	for err := error(nil); err == nil; n += 2 {
		full, err = full.With(n, bus.MaxDeletedSetBytes)
	}
	if n < 12_000 || full.Validate() != nil {
		t.Errorf("a record has place for %d messages", n/2)
	}
	for seq := range n + 2 {
		if want := seq%2 == 1 && seq <= full.Last(); full.Has(seq) != want {
			t.Fatalf("%d: %v, want %v", seq, full.Has(seq), want)
		}
	}
}
