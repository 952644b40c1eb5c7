package bus

import (
	"strings"
	"testing"
)

func subscribing(allow, deny string) AccountRights {
	return AccountRights{Mode: AccountPatterns, Subscribe: SubjectPatterns{Allow: strings.Fields(allow), Deny: strings.Fields(deny)}}
}

// The order of patterns has no meaning, so sorting a list is no change.
func TestPatternsAreSets(t *testing.T) {
	if a := subscribing("a b", "c d"); !a.Equal(subscribing("b a a", "d c")) || a.Equal(subscribing("a b", "c")) || a.Equal(subscribing("c d", "a b")) {
		t.Error("the patterns of a grant are not compared as sets")
	}
	topics := &TopicPermissions{Subscribe: []string{"a", "b"}}
	if !topics.Equal(&TopicPermissions{Subscribe: []string{"b", "a"}}) || topics.Equal(&TopicPermissions{Publish: []string{"a", "b"}}) {
		t.Error("the patterns of a membership are not compared as sets")
	}
}
