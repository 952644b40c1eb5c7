package wildcard

import (
	"strings"
	"testing"
)

func TestFinalWildcardOfAFilterIsNoToken(t *testing.T) {
	longestTopic := strings.Repeat("a.", MaxTopicTokens-1) + "a"
	for filter, want := range map[string]bool{
		">": true, "a.*.>": true, longestTopic: true, longestTopic + ".>": true,
		longestTopic + ".*": false, longestTopic + ".a.>": false, "": false, ".>": false, ">.>": false, "a*": false,
	} {
		if got := IsTopicFilter(filter); got != want {
			t.Errorf("%q is a filter: %t", filter, got)
		}
	}
}
