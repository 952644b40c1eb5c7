package partition

import (
	"strings"
	"testing"
	"time"
)

// Only a lasting loss of both the lease and all routes counts.
func TestCutOffNeedsALastingLossOfLeaseAndRoutes(t *testing.T) {
	const never = -1
	for name, c := range map[string]struct {
		seconds string // ".": healthy, "l": no lease, "r": no route either
		want    int
	}{
		"routes that are reset":        {"..rrrrrrrrrrrrrr", 12},
		"routes that time out late":    {"llllllllrrrrrrrr", 13},
		"a long election":              {strings.Repeat("l", 60), never},
		"congestion that drops routes": {strings.Repeat("lllrrrr", 9), never},
		"short cuts":                   {strings.Repeat("rrrrrrrrr.", 6), never},
	} {
		var o outage
		got := never
		for second, state := range c.seconds {
			now := time.Unix(int64(second), 0)
			o.observe(state != '.', state == 'r', now)
			if got == never && o.isCutOff(now) {
				got = second
			}
		}
		if got != c.want {
			t.Errorf("%s: cut off at second %d, want %d", name, got, c.want)
		}
	}
}
