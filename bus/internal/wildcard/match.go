package wildcard

import "strings"

// Matches reports whether pattern matches subject. A wildcard in subject is ordinary text, as in a stored message.
func Matches(pattern, subject string) bool { return match(pattern, subject, asText) }

// Covers reports whether pattern matches every subject that other matches.
func Covers(pattern, other string) bool { return match(pattern, other, asEverySubject) }

// Overlaps reports whether some subject matches both patterns.
func Overlaps(a, b string) bool { return match(a, b, asAnySubject) }

// wildcardMode says what the wildcards in the second argument of match stand for.
type wildcardMode int

const (
	asText wildcardMode = iota
	asEverySubject
	asAnySubject
)

// match reports whether pattern matches other, comparing them token by token. mode says how to treat the wildcards in
// other: as plain text (asText), as subjects that pattern must all match (asEverySubject), or as subjects of which it
// must match at least one (asAnySubject). match doesn't allocate, because some callers use it for every message.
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
		case otherToken == ">" && mode != asText: // other matches more than the rest of pattern does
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

	// Narrow a's tokens wherever b is more specific.
	tokens := strings.Split(a, ".")
	bTokens := strings.Split(b, ".")
	for i := range min(len(tokens), len(bTokens)) {
		switch {
		case tokens[i] == ">":
			return strings.Join(append(tokens[:i], bTokens[i:]...), "."), true
		case bTokens[i] == ">":
			return strings.Join(tokens, "."), true
		case tokens[i] == "*":
			tokens[i] = bTokens[i]
		}
	}
	return strings.Join(tokens, "."), true
}
