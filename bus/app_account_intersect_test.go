package bus

import "testing"

// The intersection of two rights allows what both do, and nothing that one of them does not.
func TestIntersectRights(t *testing.T) {
	publish := func(allow, deny string) AccountRights {
		r := AccountRights{Mode: AccountPatterns}
		if allow != "" {
			r.Publish.Allow = []string{allow}
		}
		if deny != "" {
			r.Publish.Deny = []string{deny}
		}
		return r
	}
	for want, pair := range map[string][2]AccountRights{
		"subscribe-only (with queue groups)":      {{Mode: AccountFull}, {Mode: AccountSubscribeOnly}},
		"allow publish a.>, deny publish a.b":     {publish("a.>", ""), publish("", "a.b")},
		"allow publish a.b.>, deny publish a.b.c": {publish("a.>", "a.b.c"), publish("a.b.>", "")},
		"deny publish >":                          {publish("a.*", ""), publish("*.b", "")},
	} {
		a, b := pair[0], pair[1]
		got := a.Intersect(b)
		if got.String() != want || !got.Equal(b.Intersect(a)) || !a.Includes(got) || !b.Includes(got) || got.Validate() != nil {
			t.Errorf("%s and %s give %s, want %s", a, b, got, want)
		}
	}
}
