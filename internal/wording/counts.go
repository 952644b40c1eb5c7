package wording

import (
	"fmt"
	"strings"
)

// JoinFirst joins the first limit names with commas. If total is higher than the number shown, it appends " and N
// more".
func JoinFirst(names []string, limit, total int) string {
	names = names[:min(len(names), limit)]
	text := strings.Join(names, ", ")
	if more := total - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// JoinWithOr joins two or more words as "a, b or c".
func JoinWithOr(words []string) string {
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// CountAre returns "1 change is" or "2 changes are".
func CountAre(n int, noun string) string {
	if n == 1 {
		return Pluralize(n, noun) + " is"
	}
	return Pluralize(n, noun) + " are"
}

// CountWere returns "1 change was" or "2 changes were".
func CountWere(n int, noun string) string {
	if n == 1 {
		return Pluralize(n, noun) + " was"
	}
	return Pluralize(n, noun) + " were"
}

// Pluralize returns a number with its noun, such as "1 node" or "3 nodes".
func Pluralize[N int | int64 | uint64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}
