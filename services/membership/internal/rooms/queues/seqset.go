package queues

import (
	"slices"
	"sort"
)

// seqRange is a range of sequence numbers, including both ends.
type seqRange struct{ first, last uint64 }

// seqSet is a set of sequence numbers, as sorted ranges that do not touch. Jobs finish nearly in order, so it stays short.
type seqSet []seqRange

// search returns the index of the first range that contains seq or lies after it.
func (s seqSet) search(seq uint64) int {
	return sort.Search(len(s), func(i int) bool { return s[i].last >= seq })
}

func (s seqSet) has(seq uint64) bool {
	i := s.search(seq)
	return i < len(s) && s[i].first <= seq
}

// add adds the numbers from first to last. It does nothing if first > last.
func (s *seqSet) add(first, last uint64) {
	if first > last {
		return
	}

	// Merge all the ranges that overlap or touch the new one, and replace them with the result. s is sorted, search
	// finds the first range that ends at or after a number, and subtract stops at 0.
	from := s.search(subtract(first, 1))
	to := from
	for ; to < len(*s) && subtract((*s)[to].first, 1) <= last; to++ {
		first = min(first, (*s)[to].first)
		last = max(last, (*s)[to].last)
	}
	*s = slices.Replace(*s, from, to, seqRange{first, last})
}

// union returns a new set with the numbers that are in s or in other.
func (s seqSet) union(other seqSet) seqSet {
	out := make(seqSet, 0, len(s)+len(other))
	for len(s)+len(other) > 0 {
		// Swap so that s has the range that starts first.
		if len(s) == 0 || (len(other) > 0 && other[0].first < s[0].first) {
			s, other = other, s
		}

		// Extend the last output range if this one overlaps or touches it.
		if end := len(out) - 1; end >= 0 && subtract(s[0].first, 1) <= out[end].last {
			out[end].last = max(out[end].last, s[0].last)
		} else {
			out = append(out, s[0])
		}
		s = s[1:]
	}
	return out
}

// without returns a new set with the numbers in s that are not in other.
func (s seqSet) without(other seqSet) (out seqSet) {
	for _, r := range s {
		hasRemainder := true

		// Cut each overlapping range of other out of r, from left to right. Both sets are sorted, so the ranges of
		// other that end before r are dropped for good.
		for other = other[other.search(r.first):]; len(other) > 0 && other[0].first <= r.last; other = other[1:] {
			if other[0].first > r.first {
				out = append(out, seqRange{r.first, other[0].first - 1})
			}
			if other[0].last >= r.last {
				hasRemainder = false
				break
			}
			r.first = other[0].last + 1
		}
		if hasRemainder {
			out = append(out, r)
		}
	}
	return out
}

// within returns a new set with the numbers in s that lie from first to last.
func (s seqSet) within(first, last uint64) (out seqSet) {
	if first > last {
		return nil
	}
	for _, r := range s[s.search(first):] {
		if r.first > last {
			break
		}
		out = append(out, seqRange{max(r.first, first), min(r.last, last)})
	}
	return out
}

func (s seqSet) count() (n uint64) {
	for _, r := range s {
		n += r.last - r.first + 1
	}
	return n
}

// newest returns the set without its oldest ranges, if it has more than limit.
func (s seqSet) newest(limit int) seqSet { return s[max(len(s)-limit, 0):] }

// rangeOf returns the set of the numbers from first to last, which is empty if first > last.
func rangeOf(first, last uint64) (s seqSet) {
	s.add(first, last)
	return s
}
