package wording

import "strings"

// DidYouMean returns ", did you mean NAME?" for appending to an error, if word could be a typo for one of names.
// Otherwise it returns "".
func DidYouMean(word string, names []string) string {
	if best := FindSimilar(word, names); best != "" {
		return ", did you mean " + best + "?"
	}
	return ""
}

// FindSimilar returns the name that word is most likely a typo for, or "" if none is close enough. It allows about one
// edit per three characters, and ignores a leading "--" in names.
func FindSimilar(word string, names []string) string {
	best := ""
	maxDistance := 1 + len(word)/3
	for _, name := range names {
		if distance := EditDistance(word, strings.TrimPrefix(name, "--")); distance <= maxDistance {
			best = name
			maxDistance = distance - 1 // a later name must be strictly closer
		}
	}
	return best
}

// EditDistance returns the Levenshtein distance between a and b, except that swapping two adjacent characters counts as
// one edit.
func EditDistance(a, b string) int {
	// Keep only the last three rows of the distance matrix.
	prev2 := []int(nil)
	prev := make([]int, len(b)+1)
	row := make([]int, len(b)+1)
	for j := range prev {
		prev[j] = j
	}

	for i := range len(a) {
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			row[j+1] = min(prev[j]+cost, prev[j+1]+1, row[j]+1) // substitute, delete or insert
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], prev2[j-1]+1) // swap
			}
		}

		prev2 = prev
		prev = row
		row = make([]int, len(b)+1)
	}
	return prev[len(b)]
}
