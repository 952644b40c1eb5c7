package natsperm

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

func publishing(allow, deny string) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: strings.Fields(allow), Deny: strings.Fields(deny)}}
}

// Includes decides whether a change widens a grant, so it must never say yes to more.
func TestAccountRightsInclude(t *testing.T) {
	full, watch := bus.AccountRights{Mode: bus.AccountFull}, bus.AccountRights{Mode: bus.AccountSubscribeOnly}
	deaf := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{"a"}}}
	for _, c := range []struct {
		a, b bus.AccountRights
		want bool
	}{
		{full, watch, true},
		{watch, full, false},
		{full, publishing("a.>", ""), true},
		{publishing("a.>", ""), full, false},
		{publishing("a.>", ""), publishing("a.b a.*.c", ""), true},
		{publishing("a.*", ""), publishing("a.>", ""), false},
		{publishing("a.>", ""), publishing("", "b"), false},
		{publishing("", "a.b"), publishing("", "a.>"), true},
		{publishing("", "a.>"), publishing("", "a.b"), false},
		{publishing("a.>", "a.b"), publishing("a.>", ""), false},
		{publishing("a.>", ""), watch, true},
		{watch, publishing("", ">"), false}, // the second may read inboxes
		{deaf, watch, false},
		{bus.AccountRights{Mode: "later"}, watch, false},
	} {
		if got := Includes(c.a, c.b); got != c.want {
			t.Errorf("%q includes %q: %t", c.a, c.b, got)
		}
	}
}
