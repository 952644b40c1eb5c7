package streamio

import (
	"encoding/binary"
	"iter"
)

// SequenceSet is a set of sequence numbers, which must be added in ascending order. It stores runs of consecutive
// numbers in a few bytes each, so that a bucket with millions of keys fits into memory.
type SequenceSet struct {
	count       uint64
	earlierRuns []byte // for each run before the last, two varints: first - the previous run's last, and last - first
	earlierEnd  uint64 // the last number in earlierRuns
	first, last uint64 // the bounds of the last run
}

// Add adds seq, which must be greater than all numbers in the set.
func (s *SequenceSet) Add(seq uint64) {
	switch {
	case s.count == 0:
		s.first = seq
	case seq != s.last+1:
		// There is a gap, so encode the current run and start a new one.
		s.earlierRuns = binary.AppendUvarint(s.earlierRuns, s.first-s.earlierEnd)
		s.earlierRuns = binary.AppendUvarint(s.earlierRuns, s.last-s.first)
		s.earlierEnd = s.last
		s.first = seq
	}
	s.last = seq
	s.count++
}

// runs iterates over the runs of consecutive numbers in the set, yielding the first and last number of each.
func (s *SequenceSet) runs() iter.Seq2[uint64, uint64] {
	return func(yield func(first, last uint64) bool) {
		last := uint64(0)
		for encoded := s.earlierRuns; len(encoded) > 0; {
			// Each run is two varints: its distance from the end of the previous run, and its last number minus its
			// first.
			distance, n := binary.Uvarint(encoded)
			length, m := binary.Uvarint(encoded[n:])
			encoded = encoded[n+m:]
			first := last + distance
			last = first + length
			if !yield(first, last) {
				return
			}
		}

		// The last run isn't encoded.
		if s.count > 0 {
			yield(s.first, s.last)
		}
	}
}

// CountIn returns how many numbers of the set lie in [from, to].
func (s *SequenceSet) CountIn(from, to uint64) (count uint64) {
	for first, last := range s.runs() {
		count += subOrZero(min(last, to)+1, max(first, from))
	}
	return count
}

// CountOf returns how many of the given numbers are in the set. numbers must be sorted in ascending order.
func (s *SequenceSet) CountOf(numbers []uint64) (count uint64) {
	for first, last := range s.runs() {
		// Consume the numbers up to the end of this run, and count those within it.
		for ; len(numbers) > 0 && numbers[0] <= last; numbers = numbers[1:] {
			if numbers[0] >= first {
				count++
			}
		}
	}
	return count
}

// nthLast returns the nth largest number in the set, or the smallest if the set has fewer than n. An n of 0 counts as
// 1. It returns 0 for an empty set.
func (s *SequenceSet) nthLast(n uint64) uint64 {
	toSkip := subOrZero(s.count, max(n, 1)) // the number of smaller members of the set
	for first, last := range s.runs() {
		if toSkip <= last-first {
			return first + toSkip
		}
		toSkip -= last - first + 1
	}
	return 0
}

// subOrZero returns a - b, or 0 if b is greater than a.
func subOrZero(a, b uint64) uint64 { return a - min(a, b) }
