package streamio

import (
	"encoding/binary"
	"iter"
)

// SequenceSet holds ascending sequence numbers. It takes a few bytes for each gap between them, so that a bucket with millions of keys
// fits into memory.
type SequenceSet struct {
	count       uint64
	earlier     []byte // for each run before the last: its distance from the previous run, and its length
	earlierEnd  uint64
	first, last uint64 // of the last run
}

// Add adds a number that is greater than all others.
func (s *SequenceSet) Add(seq uint64) {
	switch {
	case s.count == 0:
		s.first = seq
	case seq != s.last+1:
		s.earlier = binary.AppendUvarint(s.earlier, s.first-s.earlierEnd)
		s.earlier = binary.AppendUvarint(s.earlier, s.last-s.first)
		s.earlierEnd = s.last
		s.first = seq
	}
	s.last = seq
	s.count++
}

// runs returns the first and last number of each run without a gap.
func (s *SequenceSet) runs() iter.Seq2[uint64, uint64] {
	return func(yield func(first, last uint64) bool) {
		last := uint64(0)
		for rest := s.earlier; len(rest) > 0; {
			distance, n := binary.Uvarint(rest)
			length, m := binary.Uvarint(rest[n:])
			rest = rest[n+m:]
			first := last + distance
			last = first + length
			if !yield(first, last) {
				return
			}
		}
		if s.count > 0 {
			yield(s.first, s.last)
		}
	}
}

// CountIn returns how many of the numbers lie in [from, to].
func (s *SequenceSet) CountIn(from, to uint64) (count uint64) {
	for first, last := range s.runs() {
		count += excess(min(last, to)+1, max(first, from))
	}
	return count
}

// CountOf returns how many of the given ascending numbers are in the set.
func (s *SequenceSet) CountOf(numbers []uint64) (count uint64) {
	for first, last := range s.runs() {
		for ; len(numbers) > 0 && numbers[0] <= last; numbers = numbers[1:] {
			if numbers[0] >= first {
				count++
			}
		}
	}
	return count
}

// nthLast returns the number that is the nth from the end, or the first if there are fewer. It returns 0 for an empty set.
func (s *SequenceSet) nthLast(n uint64) uint64 {
	skipped := excess(s.count, max(n, 1))
	for first, last := range s.runs() {
		if skipped <= last-first {
			return first + skipped
		}
		skipped -= last - first + 1
	}
	return 0
}

// excess returns by how much a exceeds b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }
