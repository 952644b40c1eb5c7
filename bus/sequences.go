package bus

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Sequences is a set of stream sequence numbers, encoded as ascending ranges such as "7 12-14". It identifies messages of
// a durable room. The zero value is the empty set.
type Sequences string

// The maximum encoded lengths, in bytes, of the Sequences in a room's record. MaxDeletedSetBytes applies to the set of
// deleted messages, and fits about 6,000 non-adjacent ones. Below storage level 7, MaxSequences applies to that set too.
// All sets of a room must fit into one 64 KiB record.
const (
	MaxSequences       = 4 << 10
	MaxDeletedSetBytes = 40 << 10
)

type sequenceRange struct{ first, last uint64 }

// parseRanges parses the ranges. ok is false if they are invalid, out of order or not
// merged.
func (s Sequences) parseRanges() (out []sequenceRange, ok bool) {
	if s == "" {
		return nil, true
	}
	for part := range strings.SplitSeq(string(s), " ") {
		low, high, ranged := strings.Cut(part, "-")
		if !ranged {
			high = low
		}
		first, err1 := strconv.ParseUint(low, 10, 63)
		last, err2 := strconv.ParseUint(high, 10, 63)
		isRange := err1 == nil && err2 == nil && first > 0 && (!ranged || first < last)
		touchesPrevious := len(out) > 0 && first <= out[len(out)-1].last+1
		if !isRange || touchesPrevious {
			return nil, false
		}
		out = append(out, sequenceRange{first, last})
	}
	return out, true
}

// Validate returns an Invalid error if the set is not in the canonical form that With produces.
func (s Sequences) Validate() error {
	if spans, ok := s.parseRanges(); !ok || len(s) > MaxDeletedSetBytes || formatRanges(spans) != s {
		return E(Invalid, "invalid list of sequence numbers %s", quoteInput(string(s)))
	}
	return nil
}

func formatRanges(spans []sequenceRange) Sequences {
	var b strings.Builder
	for i, r := range spans {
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

// Has reports whether the set contains seq. It uses a binary search instead of parsing all ranges, because it is called
// for every message of a room's history.
func (s Sequences) Has(seq uint64) bool {
	for s != "" {
		begin := strings.LastIndexByte(string(s[:len(s)/2]), ' ') + 1
		middle, rest, _ := strings.Cut(string(s[begin:]), " ")
		spans, ok := Sequences(middle).parseRanges()
		switch {
		case !ok:
			return false
		case seq < spans[0].first:
			s = s[:max(0, begin-1)]
		case seq > spans[0].last:
			s = Sequences(rest)
		default:
			return true
		}
	}
	return false
}

// Last returns the highest sequence of the set, or 0 if the set is empty.
func (s Sequences) Last() uint64 {
	spans, _ := s[strings.LastIndexByte(string(s), ' ')+1:].parseRanges()
	if len(spans) == 0 {
		return 0
	}
	return spans[0].last
}

// Between returns the set's sequence numbers from first to last, inclusive. It returns at most limit numbers.
func (s Sequences) Between(first, last uint64, limit int) []uint64 {
	out := []uint64{}
	spans, _ := s.parseRanges()
	for _, r := range spans {
		for seq := max(r.first, first); seq <= min(r.last, last) && len(out) < limit; seq++ {
			out = append(out, seq)
		}
	}
	return out
}

// From returns the set without the ranges that end before first.
func (s Sequences) From(first uint64) Sequences {
	spans, _ := s.parseRanges()
	return formatRanges(slices.DeleteFunc(spans, func(r sequenceRange) bool { return r.last < first }))
}

// With returns the set with seq added. It returns a Conflict error if the encoded set would be longer than limit bytes.
func (s Sequences) With(seq uint64, limit int) (Sequences, error) {
	spans, ok := s.parseRanges()
	if !ok || seq == 0 || seq > 1<<62 {
		return s, E(Invalid, "invalid sequence number %d", seq)
	}
	if s.Has(seq) {
		return s, nil
	}
	at, _ := slices.BinarySearchFunc(spans, seq, func(r sequenceRange, seq uint64) int { return cmp.Compare(r.first, seq) })
	out := []sequenceRange{}
	for _, r := range slices.Insert(spans, at, sequenceRange{seq, seq}) {
		if n := len(out); n > 0 && out[n-1].last+1 == r.first {
			out[n-1].last = r.last
		} else {
			out = append(out, r)
		}
	}
	if updated := formatRanges(out); len(updated) <= limit {
		return updated, nil
	}
	return s, E(Conflict, "the room has reached its limit of deleted messages; a reserve is kept for its owners and admins")
}
