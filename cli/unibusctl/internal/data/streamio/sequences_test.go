package streamio

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSequenceSet(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		var set SequenceSet
		var members, others []uint64
		for seq := uint64(1); seq < 40; seq++ {
			if random.IntN(3) > 0 {
				set.Add(seq)
				members = append(members, seq)
			}
			if random.IntN(2) > 0 {
				others = append(others, seq)
			}
		}
		count := func(isCounted func(uint64) bool) uint64 {
			return uint64(len(slices.DeleteFunc(slices.Clone(members), func(seq uint64) bool { return !isCounted(seq) })))
		}
		from, to := random.Uint64N(45), random.Uint64N(45)
		n := 1 + random.IntN(45)
		got := [3]uint64{set.CountIn(from, to), set.CountOf(others), set.nthLast(uint64(n))}
		want := [3]uint64{
			count(func(seq uint64) bool { return seq >= from && seq <= to }),
			count(func(seq uint64) bool { return slices.Contains(others, seq) }),
			members[max(0, len(members)-n)],
		}
		if got != want {
			t.Fatalf("%d, with %d to %d, %d and %d: %d, want %d", members, from, to, others, n, got, want)
		}
	}
}
