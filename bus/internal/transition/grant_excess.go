package transition

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/wildcard"
)

// This file compares rights with several others at once. Unlike bus.AccountRights.Includes it goes by what the patterns say: what a
// wildcard leaks is a warning, and refuses no command.

// findExcess returns words for the first thing that r allows and none of others does, or "".
func findExcess(r bus.AccountRights, others ...bus.AccountRights) string {
	if slices.ContainsFunc(others, func(other bus.AccountRights) bool { return other.Includes(r) }) {
		return ""
	}
	if r.Mode == bus.AccountFull {
		return "use every subject"
	}
	nothing := bus.SubjectPatterns{Deny: []string{">"}}
	responding := bus.AccountRights{Mode: bus.AccountPatterns, Publish: nothing, Subscribe: nothing, Responses: r.Responses}
	mayRespond := r.Responses.IsZero()
	var mayPublish, maySubscribe []bus.SubjectPatterns
	for _, other := range others {
		publish, subscribe := other.Permissions()
		mayPublish = append(mayPublish, publish)
		maySubscribe = append(maySubscribe, subscribe)
		mayRespond = mayRespond || other.Includes(responding)
	}
	publish, subscribe := r.Permissions()
	if pattern := findExcessPattern(publish, mayPublish); pattern != "" {
		return "publish to " + pattern
	}
	if pattern := findExcessPattern(subscribe, maySubscribe); pattern != "" {
		return "subscribe to " + pattern
	}
	if !mayRespond {
		return "send " + r.Responses.String()
	}
	return ""
}

// isWithin reports whether r allows nothing that other does not, even if it does not repeat denies that it has no need of.
func isWithin(r, other bus.AccountRights) bool {
	hasQueue := func(pattern string) bool { return strings.Contains(pattern, " ") }
	if slices.ContainsFunc(other.Subscribe.Allow, hasQueue) { // such a pattern also narrows the others
		return other.Includes(r)
	}
	return findExcess(r, other) == ""
}

// findExcessPattern returns the first allowed pattern of p that, after the denies of p, none of others allows wholly, or "".
func findExcessPattern(p bus.SubjectPatterns, others []bus.SubjectPatterns) string {
	for _, pattern := range allowList(p) {
		isLifted := func(deny string) bool {
			both, overlaps := overlapOf(pattern, deny)
			return overlaps && !anyCovers(p.Deny, both) && !anyCovers(p.Deny, deny)
		}
		allows := func(other bus.SubjectPatterns) bool {
			return anyCovers(allowList(other), pattern) && !slices.ContainsFunc(other.Deny, isLifted)
		}
		if !anyCovers(p.Deny, pattern) && !slices.ContainsFunc(others, allows) {
			return pattern
		}
	}
	return ""
}

func allowList(p bus.SubjectPatterns) []string {
	if len(p.Allow) == 0 {
		return []string{">"}
	}
	return p.Allow
}

// overlapOf returns the subjects that two patterns share, whatever their queue groups.
func overlapOf(a, b string) (string, bool) {
	a, _, _ = strings.Cut(a, " ")
	b, _, _ = strings.Cut(b, " ")
	return wildcard.Intersect(a, b)
}

// anyCovers reports whether one of patterns covers other. A pattern without a queue group stands for every group.
func anyCovers(patterns []string, other string) bool {
	otherSubject, otherQueue, _ := strings.Cut(other, " ")
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		subject, queue, _ := strings.Cut(pattern, " ")
		coversQueue := queue == "" || (otherQueue != "" && wildcard.Covers(queue, otherQueue))
		return coversQueue && wildcard.Covers(subject, otherSubject)
	})
}
