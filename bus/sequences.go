package bus

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
)

// Sequences is a set of stream sequence numbers, encoded as ascending ranges such as "7 12-14". It identifies messages of
// a durable room. The zero value is the empty set.
type Sequences string

// MaxDeletedSetBytes is the maximum encoded length of a room's set of deleted messages. It fits about 6,000 non-adjacent
// ones, or 2,400 with the long numbers of a restored room. All sets of a room must fit into one 64 KiB record.
const MaxDeletedSetBytes = 40 << 10

type sequenceRange struct{ first, last uint64 }

// parseRanges parses a set such as "7 12-14" into its ranges. ok is false if a range is malformed, or if the ranges are
// out of order, overlap or are adjacent.
func (s Sequences) parseRanges() (ranges []sequenceRange, ok bool) {
	if s == "" {
		return nil, true
	}

	for part := range strings.SplitSeq(string(s), " ") {
		low, high, hasDash := strings.Cut(part, "-")
		if !hasDash {
			high = low
		}
		first, firstErr := strconv.ParseUint(low, 10, 63)
		last, lastErr := strconv.ParseUint(high, 10, 63)

		isValid := firstErr == nil && lastErr == nil && first > 0 && (!hasDash || first < last)
		touchesPrevious := len(ranges) > 0 && first <= ranges[len(ranges)-1].last+1
		if !isValid || touchesPrevious {
			return nil, false
		}
		ranges = append(ranges, sequenceRange{first, last})
	}
	return ranges, true
}

// SequenceRange returns the set of the numbers from first to last, inclusive. It is empty if first is above last.
func SequenceRange(first, last uint64) Sequences {
	if first > last {
		return ""
	}
	return formatRanges([]sequenceRange{{first, last}})
}

// Validate returns an Invalid error if the set is not in the canonical form that With produces.
func (s Sequences) Validate() error {
	if ranges, ok := s.parseRanges(); !ok || len(s) > MaxDeletedSetBytes || formatRanges(ranges) != s {
		return E(Invalid, "invalid list of sequence numbers %s", QuoteInput(string(s)))
	}
	return nil
}

// formatRanges encodes ranges as a set such as "7 12-14".
func formatRanges(ranges []sequenceRange) Sequences {
	var b strings.Builder
	for i, r := range ranges {
		if i > 0 {
			b.WriteByte(' ')
		}
		b.WriteString(strconv.FormatUint(r.first, 10))
		if r.last > r.first {
			fmt.Fprintf(&b, "-%d", r.last)
		}
	}
	return Sequences(b.String())
}

// Has reports whether the set contains seq.
func (s Sequences) Has(seq uint64) bool { return s.NextOutside(seq) != seq }

// NextOutside returns the lowest number from seq on that the set doesn't contain. It uses a binary search instead of
// parsing all ranges, because it is called for every message of a room's history.
func (s Sequences) NextOutside(seq uint64) uint64 {
	for s != "" {
		// Parse only the range in the middle of the text, and then continue in the half that may contain seq.
		middleStart := strings.LastIndexByte(string(s[:len(s)/2]), ' ') + 1
		middle, rest, _ := strings.Cut(string(s[middleStart:]), " ")
		ranges, ok := Sequences(middle).parseRanges()

		switch {
		case !ok:
			return seq
		case seq < ranges[0].first:
			s = s[:max(0, middleStart-1)]
		case seq > ranges[0].last:
			s = Sequences(rest)
		default:
			return ranges[0].last + 1
		}
	}
	return seq
}

// CountOutside returns how many of the numbers from first to last, inclusive, the set doesn't contain.
func (s Sequences) CountOutside(first, last uint64) uint64 {
	if first > last {
		return 0
	}
	count := last - first + 1
	for low, high := range s.Ranges() {
		if low <= last && high >= first {
			count -= min(high, last) - max(low, first) + 1
		}
	}
	return count
}

// StepBack returns seq-n, except that it passes over the numbers in the set without counting them. The result is never in
// the set. It is 0 if there aren't enough numbers. For example, in the set "6-100", 3 steps back from 102 lead to 4.
func (s Sequences) StepBack(seq, n uint64) uint64 {
	ranges, _ := s.parseRanges()
	for _, r := range slices.Backward(ranges) {
		if r.first > seq {
			continue
		}
		above := seq - min(seq, r.last)
		if above > n {
			break
		}
		n -= above
		seq = r.first - 1
	}
	return seq - min(seq, n)
}

// Ranges returns the first and last number of each of the set's ranges, in ascending order.
func (s Sequences) Ranges() iter.Seq2[uint64, uint64] {
	return func(yield func(first, last uint64) bool) {
		ranges, _ := s.parseRanges()
		for _, r := range ranges {
			if !yield(r.first, r.last) {
				return
			}
		}
	}
}

// Union returns the set of the numbers that are in s or in other.
func (s Sequences) Union(other Sequences) Sequences {
	if other == "" {
		return s
	}
	own, _ := s.parseRanges()
	others, _ := other.parseRanges()
	all := slices.Concat(own, others)
	slices.SortFunc(all, func(a, b sequenceRange) int { return cmp.Compare(a.first, b.first) })

	var merged []sequenceRange
	for _, r := range all {
		if n := len(merged); n > 0 && r.first <= merged[n-1].last+1 {
			merged[n-1].last = max(merged[n-1].last, r.last)
		} else {
			merged = append(merged, r)
		}
	}
	return formatRanges(merged)
}

// Last returns the highest sequence of the set, or 0 if the set is empty.
func (s Sequences) Last() uint64 {
	ranges, _ := s[strings.LastIndexByte(string(s), ' ')+1:].parseRanges()
	if len(ranges) == 0 {
		return 0
	}
	return ranges[0].last
}

// Between returns the set's sequence numbers from first to last, inclusive. It returns at most limit numbers.
func (s Sequences) Between(first, last uint64, limit int) []uint64 {
	out := []uint64{}
	ranges, _ := s.parseRanges()
	for _, r := range ranges {
		for seq := max(r.first, first); seq <= min(r.last, last) && len(out) < limit; seq++ {
			out = append(out, seq)
		}
	}
	return out
}

// From returns the set without the ranges that end before first.
func (s Sequences) From(first uint64) Sequences {
	ranges, _ := s.parseRanges()
	return formatRanges(slices.DeleteFunc(ranges, func(r sequenceRange) bool { return r.last < first }))
}

// With returns the set with seq added. It returns a Conflict error if the encoded set would be longer than limit bytes.
func (s Sequences) With(seq uint64, limit int) (Sequences, error) {
	if _, ok := s.parseRanges(); !ok || seq == 0 || seq > 1<<62 {
		return s, E(Invalid, "invalid sequence number %d", seq)
	}
	if s.Has(seq) {
		return s, nil
	}

	if updated := s.Union(SequenceRange(seq, seq)); len(updated) <= limit {
		return updated, nil
	}
	return s, E(Conflict, "the room has reached its limit of deleted messages; a reserve is kept for its owners and admins")
}
