package wildcard

import "strings"

// Matches reports whether pattern matches subject. A wildcard in subject is ordinary text, as in a stored message.
func Matches(pattern, subject string) bool { return match(pattern, subject, asText) }

// Covers reports whether pattern matches every subject that other matches.
func Covers(pattern, other string) bool { return match(pattern, other, asEverySubject) }

// Overlaps reports whether some subject matches both patterns.
func Overlaps(a, b string) bool { return match(a, b, asAnySubject) }

// wildcardMode says how match interprets wildcards in its second argument.
type wildcardMode int

const (
	asText         wildcardMode = iota // as ordinary text
	asEverySubject                     // pattern must match every subject that they stand for
	asAnySubject                       // pattern must match at least one subject that they stand for
)

// match reports whether the NATS subject pattern matches other, comparing them token by token. mode says how to treat
// wildcards in other:
//   - asText: they are ordinary characters.
//   - asEverySubject: pattern must match every subject that other stands for.
//   - asAnySubject: pattern must match at least one such subject.
//
// It doesn't allocate, because some callers use it for every message.
func match(pattern, other string, mode wildcardMode) bool {
	for {
		patternToken, patternRest, patternHasMore := strings.Cut(pattern, ".")
		otherToken, otherRest, otherHasMore := strings.Cut(other, ".")
		tokensMatch := patternToken == "*" || patternToken == otherToken || (otherToken == "*" && mode == asAnySubject)

		switch {
		case otherToken == "" && mode == asEverySubject: // no permission may cover an invalid subject
			return false
		case patternToken == ">":
			return true
		case otherToken == ">" && mode != asText: // pattern's token isn't ">", so it matches some of these subjects but not all
			return mode == asAnySubject
		case !tokensMatch:
			return false
		case !patternHasMore || !otherHasMore:
			return patternHasMore == otherHasMore
		}

		pattern, other = patternRest, otherRest
	}
}

// Intersect returns the pattern for the subjects that match both a and b. ok is false if there are none.
func Intersect(a, b string) (both string, ok bool) {
	if !Overlaps(a, b) {
		return "", false
	}

	// Start with a's tokens, and narrow each of its wildcards to what b has in the same position.
	merged := strings.Split(a, ".")
	bTokens := strings.Split(b, ".")
	for i := range min(len(merged), len(bTokens)) {
		switch {
		case merged[i] == ">":
			return strings.Join(append(merged[:i], bTokens[i:]...), "."), true
		case bTokens[i] == ">":
			return strings.Join(merged, "."), true
		case merged[i] == "*":
			merged[i] = bTokens[i]
		}
	}
	return strings.Join(merged, "."), true
}
