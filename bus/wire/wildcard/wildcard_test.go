package wildcard

import (
	"slices"
	"strings"
	"testing"
)

// sequences returns every text that consists of these tokens, from one token up to most tokens.
func sequences(most int, tokens ...string) []string {
	all := slices.Clone(tokens)
	if most > 1 {
		for _, rest := range sequences(most-1, tokens...) {
			for _, token := range tokens {
				all = append(all, token+"."+rest)
			}
		}
	}
	return all
}

func isAnyToken(string) bool { return true }

func TestMatches(t *testing.T) {
	for _, c := range []struct {
		pattern, subject string
		want             bool
	}{
		{"a.b", "a.b", true},
		{"a.b", "a.c", false},
		{"a", "a.b", false},
		{"a.b", "a", false},
		{"a.*", "a.b", true},
		{"a.*", "a.b.c", false},
		{"a.>", "a.b.c", true},
		{"a.>", "a", false},
		{"a*", "ab", false},
		{"a.b", "a.*", false}, // nats-server stores a message with such a subject
		{"a.*", "a.>", true},
	} {
		if got := Matches(c.pattern, c.subject); got != c.want {
			t.Errorf("%s matches %s: %t", c.pattern, c.subject, got)
		}
	}
}

// Covers, Overlaps and Intersect say the truth about the subjects that two patterns match.
func TestRelationsOfPatterns(t *testing.T) {
	patterns := slices.DeleteFunc(sequences(3, "a", "b", "*", ">"), func(p string) bool { return !IsValid(p, isAnyToken) })
	subjects := sequences(4, "a", "b", "c")
	for _, a := range patterns {
		for _, b := range patterns {
			both, intersects := Intersect(a, b)
			covers, overlaps := true, false
			for _, s := range subjects {
				isInBoth := Matches(a, s) && Matches(b, s)
				overlaps = overlaps || isInBoth
				covers = covers && isInBoth == Matches(b, s)
				if intersects && Matches(both, s) != isInBoth {
					t.Fatalf("%s and %s intersect in %s, which is wrong about %s", a, b, both, s)
				}
			}
			if Covers(a, b) != covers || Overlaps(a, b) != overlaps || intersects != overlaps {
				t.Fatalf("%s and %s: want covers %t, overlaps %t", a, b, covers, overlaps)
			}
		}
	}
}

func TestValidPatterns(t *testing.T) {
	longestTopic := strings.Repeat("a.", MaxTopicTokens-1) + "a"
	type validity struct{ subject, topicPattern, topicFilter bool }
	always := validity{true, true, true}
	for pattern, want := range map[string]validity{
		"a": always, "*": always, ">": always, "A-1.*._.>": always, longestTopic: always, strings.Repeat("a", 64): always,
		longestTopic + ".>": {subject: true, topicFilter: true},
		longestTopic + ".*": {subject: true}, strings.Repeat("a", 65): {subject: true}, "a*": {subject: true}, "$a": {subject: true},
		"": {}, ".": {}, "a.": {}, ".a": {}, "a..b": {}, ">.a": {}, "a.>.>": {},
	} {
		if got := (validity{IsValid(pattern, isAnyToken), IsTopicPattern(pattern), IsTopicFilter(pattern)}); got != want {
			t.Errorf("%q: %+v, want %+v", pattern, got, want)
		}
	}
}
