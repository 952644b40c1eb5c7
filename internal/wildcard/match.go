package wildcard

import "strings"

// Matches reports whether pattern matches subject. A wildcard in subject is ordinary text, as in a stored message.
func Matches(pattern, subject string) bool { return match(pattern, subject, asText) }

// Covers reports whether pattern matches every subject that other matches.
func Covers(pattern, other string) bool { return match(pattern, other, asEverySubject) }

// Overlaps reports whether some subject matches both patterns.
func Overlaps(a, b string) bool { return match(a, b, asAnySubject) }

// reading says what the wildcards in the second argument of match stand for.
type reading int

const (
	asText reading = iota
	asEverySubject
	asAnySubject
)

// match compares pattern with other, whose wildcards it interprets as read says. It allocates nothing, because some
// callers ask for each message.
func match(pattern, other string, read reading) bool {
	for {
		want, patternRest, patternGoesOn := strings.Cut(pattern, ".")
		token, otherRest, otherGoesOn := strings.Cut(other, ".")
		fits := want == "*" || want == token || (token == "*" && read == asAnySubject)
		switch {
		case token == "" && read == asEverySubject: // no permission may cover an invalid subject
			return false
		case want == ">":
			return true
		case token == ">" && read != asText:
			return read == asAnySubject
		case !fits:
			return false
		case !patternGoesOn || !otherGoesOn:
			return patternGoesOn == otherGoesOn
		}
		pattern, other = patternRest, otherRest
	}
}

// Intersect returns the pattern for the subjects that match both a and b. ok is false if there are none.
func Intersect(a, b string) (both string, ok bool) {
	if !Overlaps(a, b) {
		return "", false
	}
	x := strings.Split(a, ".")
	y := strings.Split(b, ".")
	for i := range min(len(x), len(y)) {
		switch {
		case x[i] == ">":
			return strings.Join(append(x[:i], y[i:]...), "."), true
		case y[i] == ">":
			return strings.Join(x, "."), true
		case x[i] == "*":
			x[i] = y[i]
		}
	}
	return strings.Join(x, "."), true
}
