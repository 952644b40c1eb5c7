package bus

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// A set of sequences has one encoding, independent of the order in which they were
// added.
func TestSequences(t *testing.T) {
	for _, order := range [][]uint64{{7, 12, 13, 14, 20}, {20, 14, 12, 13, 7, 13}, {13, 12, 14, 20, 7}} {
		var s Sequences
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
	const s = Sequences("7 12-14 20")
	if got := s.Between(13, 20, 10); !slices.Equal(got, []uint64{13, 14, 20}) || !s.Has(7) || s.Has(8) || s.Has(0) {
		t.Errorf("between 13 and 20: %v", got)
	}
	if s.Last() != 20 || Sequences("7 12-14").Last() != 14 || Sequences("").Last() != 0 {
		t.Errorf("the last ones: %d, %d, %d", s.Last(), Sequences("7 12-14").Last(), Sequences("").Last())
	}
	for first, want := range map[uint64]Sequences{0: s, 7: s, 8: "12-14 20", 13: "12-14 20", 21: ""} {
		if got := s.From(first); got != want {
			t.Errorf("from %d: %q, want %q", first, got, want)
		}
	}
	for _, bad := range []Sequences{"0", "7 7", "7 8", "8 7", "7-7", "9-8", " 7", "7 ", "07", "x", "1-18446744073709551615"} {
		if bad.Validate() == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	full, n := Sequences("1"), uint64(3)
	for ; len(full) < MaxDeletedSetBytes-10; n += 2 {
		full += Sequences(fmt.Sprintf(" %d", n))
	}
	for err := error(nil); err == nil; n += 2 {
		full, err = full.With(n, MaxDeletedSetBytes)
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

// The operations on ranges agree with doing the same to each number.
func TestSequenceRangesMatchSingleNumbers(t *testing.T) {
	const highest = 40
	random := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		var set Sequences
		var has [2 * highest]bool
		for range random.IntN(5) {
			first := 1 + random.Uint64N(highest)
			last := first + random.Uint64N(7) - 1 // sometimes an empty range
			set = set.Union(SequenceRange(first, last))
			for seq := first; seq <= last; seq++ {
				has[seq] = true
			}
		}
		if err := set.Validate(); err != nil {
			t.Fatal(err)
		}

		seq, n := random.Uint64N(highest), random.Uint64N(10)
		next, count, back := seq, uint64(0), seq
		for has[next] {
			next++
		}
		for i := seq; i <= seq+n; i++ {
			if !has[i] {
				count++
			}
		}
		for left := n; back > 0 && (has[back] || left > 0); back-- {
			if !has[back] {
				left--
			}
		}

		got := [3]uint64{set.NextOutside(seq), set.CountOutside(seq, seq+n), set.StepBack(seq, n)}
		if want := [3]uint64{next, count, back}; got != want {
			t.Fatalf("set %q, seq %d, n %d: next, count and step back are %v, want %v", set, seq, n, got, want)
		}
	}
}
