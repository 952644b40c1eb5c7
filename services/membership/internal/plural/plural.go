// Package plural writes counts for messages.
package plural

import "fmt"

// Count returns n followed by noun, which gets an "s" unless n is 1: "1 room", "2 rooms".
func Count[N ~int | ~int64 | ~uint64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
