package bus_test

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestTopicPermissionsRefuseBadPatterns(t *testing.T) {
	for pattern, valid := range map[string]bool{
		">": true, "a": true, "*.a": true, "cmd.{handle}.>": true, "{handle}": true,
		"": false, "a.": false, "a..b": false, ">.a": false, "a*.b": false, "a b": false, "a,b": false, "a/b": false, "a~": false, `a"`: false,
		"x-{handle}": false, "{handle}.{handle}": false, "{Handle}": false, "a.*": false, "*": false, strings.Repeat("abcdefgh.", 15) + "a": false,
	} {
		if err := (&bus.TopicPermissions{Subscribe: []string{pattern}}).Validate(bus.Reader); (err == nil) != valid {
			t.Errorf("%q: %v", pattern, err)
		}
	}
	publishes := &bus.TopicPermissions{Publish: []string{"a.*"}}
	for role, valid := range map[bus.RoomRole]bool{bus.Reader: false, bus.Writer: true, bus.Owner: false} {
		if err := publishes.Validate(role); (err == nil) != valid {
			t.Errorf("%s: %v", role, err)
		}
	}
	if (&bus.TopicPermissions{Subscribe: slices.Repeat([]string{"a"}, bus.MaxTopicPatterns+1)}).Validate(bus.Writer) == nil {
		t.Error("too many patterns are valid")
	}
}

// sequences returns all dot-separated lists of 1 to length tokens.
func sequences(length int, tokens ...string) []string {
	all := slices.Clone(tokens)
	for i := 0; strings.Count(all[i], ".") < length-1; i++ {
		for _, token := range tokens {
			all = append(all, all[i]+"."+token)
		}
	}
	return all
}

// For all short patterns and filters, MaySubscribe and Readable agree with the sets of topics that these match.
func TestTopicPermissionsAgreeWithSets(t *testing.T) {
	topics := sequences(4, "a", "b", "c")
	patterns := slices.DeleteFunc(sequences(3, "a", "b", "*", ">"), func(p string) bool { return strings.Contains(p, ">.") })
	matches := map[[2]string]bool{}
	for _, pattern := range patterns {
		for _, topic := range topics {
			p, x := strings.Split(pattern, "."), strings.Split(topic, ".")
			if last := len(p) - 1; p[last] == ">" && len(x) > last {
				p, x = p[:last], x[:last]
			}
			matches[[2]string{pattern, topic}] = slices.EqualFunc(p, x, func(p, x string) bool { return p == "*" || p == x })
		}
	}
	for _, pattern := range patterns {
		for _, filter := range patterns {
			one := &bus.TopicPermissions{Subscribe: []string{pattern}}
			two := &bus.TopicPermissions{Subscribe: []string{"b.*.a", pattern}}
			readable, covers := two.Readable(filter), true
			for _, topic := range topics {
				has := func(pattern string) bool { return matches[[2]string{pattern, topic}] }
				covers = covers && (has(pattern) || !has(filter))
				if slices.ContainsFunc(readable, has) != (has(filter) && slices.ContainsFunc(two.Subscribe, has)) {
					t.Fatalf("%s with the filter %s gives %q, which is wrong for %s", two, filter, readable, topic)
				}
			}
			if one.MaySubscribe(filter) != covers {
				t.Errorf("%s allows %s: %t", one, filter, !covers)
			}
		}
	}
}
