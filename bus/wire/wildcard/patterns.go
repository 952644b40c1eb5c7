package wildcard

import (
	"slices"
	"strings"
)

// SplitQueue splits a pattern such as "orders.> workers" into its subject and queue group. queue is empty if there is
// no group.
func SplitQueue(pattern string) (subject, queue string) {
	subject, queue, _ = strings.Cut(pattern, " ")
	return subject, queue
}

func HasQueue(pattern string) bool { return strings.Contains(pattern, " ") }

// WidestSubscription returns the widest subscription that nats-server 2.15.3 accepts under an allowed pattern. It takes
// a subscription's wildcards literally, so orders.* allows orders.>.
func WidestSubscription(pattern string) string {
	if pattern == "*" || strings.HasSuffix(pattern, ".*") {
		return ReplaceLastToken(pattern, ">")
	}
	return pattern
}

func ReplaceLastToken(pattern, token string) string {
	return pattern[:strings.LastIndexByte(pattern, '.')+1] + token
}

func AnyMatches(patterns []string, subject string, match func(pattern, subject string) bool) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return match(pattern, subject) })
}

// IntersectEach intersects filter with each of patterns, and returns the results that no other result covers.
func IntersectEach(patterns []string, filter string) (parts []string) {
	for _, pattern := range patterns {
		if overlap, ok := Intersect(pattern, filter); ok && !AnyCovers(parts, overlap) {
			parts = append(slices.DeleteFunc(parts, func(part string) bool { return Covers(overlap, part) }), overlap)
		}
	}
	return parts
}

func AnyCovers(patterns []string, filter string) bool {
	return AnyMatches(patterns, filter, Covers)
}
