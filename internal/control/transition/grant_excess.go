package transition

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
)

// This file compares one set of permissions with several others at once. Unlike natsperm.Includes, it takes
// the patterns at face value. What a wildcard may leak only causes a warning, and never makes a command fail.

// findExcess describes the first thing that r allows and none of others does, such as "publish to orders.>". It returns
// "" if there is no such thing.
func findExcess(r bus.AccountRights, others ...bus.AccountRights) string {
	if slices.ContainsFunc(others, func(other bus.AccountRights) bool { return natsperm.Includes(other, r) }) {
		return ""
	}
	if r.Owner {
		return "be an owner"
	}
	if r.Mode == bus.AccountFull {
		return "use every subject"
	}

	// To compare the response permission alone, build a grant that allows nothing else.
	denyAll := bus.SubjectPatterns{Deny: []string{">"}}
	responsesOnly := bus.AccountRights{Mode: bus.AccountPatterns, Publish: denyAll, Subscribe: denyAll, Responses: r.Responses}
	responsesCovered := r.Responses.IsZero()
	var othersPublish, othersSubscribe []bus.SubjectPatterns
	for _, other := range others {
		publish, subscribe := other.Permissions()
		othersPublish = append(othersPublish, publish)
		othersSubscribe = append(othersSubscribe, subscribe)
		responsesCovered = responsesCovered || natsperm.Includes(other, responsesOnly)
	}

	publish, subscribe := r.Permissions()
	if pattern := findExcessPattern(publish, othersPublish); pattern != "" {
		return "publish to " + pattern
	}
	if pattern := findExcessPattern(subscribe, othersSubscribe); pattern != "" {
		return "subscribe to " + pattern
	}
	if !responsesCovered {
		return "send " + r.Responses.String()
	}
	return ""
}

// isWithin reports whether r allows nothing beyond what other allows. r needn't repeat those of other's deny rules that
// don't affect it.
func isWithin(r, other bus.AccountRights) bool {
	hasQueue := func(pattern string) bool { return strings.Contains(pattern, " ") }
	if slices.ContainsFunc(other.Subscribe.Allow, hasQueue) { // a pattern with a queue group also narrows the other patterns
		return natsperm.Includes(other, r)
	}
	return findExcess(r, other) == ""
}

// findExcessPattern looks for something that rules allows and the other rule sets don't. It returns the first allow
// pattern of rules that no single one of others allows in full, or "" if there is none.
//
// For example, if rules allows "orders.>", and the other set allows ">" but denies "orders.eu.>", the result is
// "orders.>". If rules denies "orders.eu.>" too, the result is "".
func findExcessPattern(rules bus.SubjectPatterns, others []bus.SubjectPatterns) string {
	for _, pattern := range allowList(rules) {
		// blocksNeededSubject reports whether another set's deny rule blocks a part of pattern that rules allows.
		blocksNeededSubject := func(otherDeny string) bool {
			overlap, overlaps := overlapOf(pattern, otherDeny)

			// The deny rule is harmless if rules also denies the overlap, or everything that the deny rule matches. The
			// second test is for deny rules with a queue group, such as "orders.> workers", because overlap has no
			// queue group.
			return overlaps && !anyCovers(rules.Deny, overlap) && !anyCovers(rules.Deny, otherDeny)
		}

		allowsWholePattern := func(other bus.SubjectPatterns) bool {
			return anyCovers(allowList(other), pattern) && !slices.ContainsFunc(other.Deny, blocksNeededSubject)
		}

		// A pattern that rules itself denies completely gives nothing, so it can't be an excess.
		if !anyCovers(rules.Deny, pattern) && !slices.ContainsFunc(others, allowsWholePattern) {
			return pattern
		}
	}
	return ""
}

// allowList returns p's allow patterns. An empty list allows everything, so it is returned as ">".
func allowList(p bus.SubjectPatterns) []string {
	if len(p.Allow) == 0 {
		return []string{">"}
	}
	return p.Allow
}

// overlapOf returns a pattern for the subjects that a and b have in common, ignoring their queue groups. It returns
// false if there are none.
func overlapOf(a, b string) (string, bool) {
	a, _, _ = strings.Cut(a, " ")
	b, _, _ = strings.Cut(b, " ")
	return wildcard.Intersect(a, b)
}

// anyCovers reports whether one of patterns matches everything that other matches. Each has the form "subject" or
// "subject queue", and a pattern without a queue group stands for every group.
func anyCovers(patterns []string, other string) bool {
	otherSubject, otherQueue, _ := strings.Cut(other, " ")
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		subject, queue, _ := strings.Cut(pattern, " ")
		coversQueue := queue == "" || (otherQueue != "" && wildcard.Covers(queue, otherQueue))
		return coversQueue && wildcard.Covers(subject, otherSubject)
	})
}
