package queues

import (
	"math/rand/v2"
	"testing"
)

// Each operation gives what it gives on a bit mask, and keeps the ranges sorted and apart.
func TestSeqSetAgainstBitMask(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	bits := func(first, last uint64) (mask uint64) {
		for seq := first; seq <= last; seq++ {
			mask |= 1 << seq
		}
		return mask
	}
	randomSet := func() (s seqSet, mask uint64) {
		for range random.IntN(12) {
			first := random.Uint64N(56)
			last := subtract(first+random.Uint64N(6), 1)
			s.add(first, last)
			mask |= bits(first, last)
		}
		return s, mask
	}
	want := func(what string, s seqSet, mask uint64) {
		t.Helper()
		count := uint64(0)
		for seq := range uint64(64) {
			if s.has(seq) != (mask>>seq&1 == 1) {
				t.Fatalf("%s: %v, want %b", what, s, mask)
			}
			count += mask >> seq & 1
		}
		for i := 1; i < len(s); i++ {
			if s[i].first <= s[i-1].last+1 {
				t.Fatalf("%s: the ranges of %v touch", what, s)
			}
		}
		if s.count() != count {
			t.Fatalf("%s: %v counts %d", what, s, s.count())
		}
	}
	for range 5000 {
		a, maskA := randomSet()
		b, maskB := randomSet()
		first, last := random.Uint64N(64), random.Uint64N(64)
		want("union", a.union(b), maskA|maskB)
		want("without", a.without(b), maskA&^maskB)
		want("within", a.within(first, last), maskA&bits(first, last))
		want("add", a, maskA)
	}
}
