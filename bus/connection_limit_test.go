package bus

import "testing"

// An absent limit (0) includes every limit, and no limit that is set includes the absent one.
func TestConnectionLimitIncludes(t *testing.T) {
	for _, c := range []struct {
		limit, other ConnectionLimit
		want         bool
	}{{0, 0, true}, {0, 5, true}, {5, 0, false}, {5, 5, true}, {5, 4, true}, {5, 6, false}} {
		if got := c.limit.Includes(c.other); got != c.want {
			t.Errorf("%s includes %s: %t", c.limit, c.other, got)
		}
	}
}
