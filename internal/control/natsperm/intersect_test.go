package natsperm

import (
	"testing"

	"unibus.internal/bus"
)

// The intersection of two rights allows what both do, and nothing that one of them does not.
func TestIntersectRights(t *testing.T) {
	publish := func(allow, deny string) bus.AccountRights {
		r := bus.AccountRights{Mode: bus.AccountPatterns}
		if allow != "" {
			r.Publish.Allow = []string{allow}
		}
		if deny != "" {
			r.Publish.Deny = []string{deny}
		}
		return r
	}
	for want, pair := range map[string][2]bus.AccountRights{
		"subscribe-only (with queue groups)":      {{Mode: bus.AccountFull}, {Mode: bus.AccountSubscribeOnly}},
		"allow publish a.>, deny publish a.b":     {publish("a.>", ""), publish("", "a.b")},
		"allow publish a.b.>, deny publish a.b.c": {publish("a.>", "a.b.c"), publish("a.b.>", "")},
		"deny publish >":                          {publish("a.*", ""), publish("*.b", "")},
	} {
		a, b := pair[0], pair[1]
		got := Intersect(a, b)
		if got.String() != want || !got.Equal(Intersect(b, a)) || !Includes(a, got) || !Includes(b, got) || got.Validate() != nil {
			t.Errorf("%s and %s give %s, want %s", a, b, got, want)
		}
	}
}
