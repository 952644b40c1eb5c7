package forecast

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// Memory is full only if it has been so all day, or for half a day after a start.
func TestMemoryIsJudgedByItsLowestUsage(t *testing.T) {
	const limit = 512
	start := time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		fullFrom, fullUntil int // hours
		want                int // the first hour with a forecast of full, or -1
	}{
		"a new disk at the start": {0, 3, -1},
		"a restore later":         {30, 40, -1},
		"always full":             {0, 100, 12},
		"full from one day on":    {30, 100, 54},
	} {
		var f Forecaster
		got := -1
		for hour := 0; hour < 100 && got < 0; hour++ {
			now := start.Add(time.Duration(hour) * time.Hour)
			l := bus.Limit{Name: "memory n3", Used: 100, Limit: limit}
			if hour >= c.fullFrom && hour < c.fullUntil {
				l.Used = limit + 1
			}
			if f.useLowestMemory(&l, now) && ForecastFull([]UsageSample{{At: now, Used: l.Used}}, limit) != nil {
				got = hour
			}
		}
		if got != c.want {
			t.Errorf("%s: full after %d hours, want %d", name, got, c.want)
		}
	}
}
