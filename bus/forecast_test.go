package bus

import (
	"testing"
	"time"
)

// A limit can be printed with and without a forecast.
func TestLimitString(t *testing.T) {
	full := time.Date(2027, 3, 1, 0, 0, 0, 0, time.UTC)
	for want, limit := range map[string]Limit{
		"disk: 25 % used": {What: "disk", Used: 1, Limit: 4},
		"disk: full":      {What: "disk", Used: 4, Limit: 4},
		"disk: 50 % used, and full on 2027-03-01 at the pace of the last weeks": {What: "disk", Used: 2, Limit: 4, Full: &full},
	} {
		if got := limit.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
