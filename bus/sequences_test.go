package bus

import (
	"math/rand/v2"
	"testing"
)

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
