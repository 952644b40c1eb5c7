package forecast

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// Limits are measured at a start, once an hour, and soon after somebody has read them.
func TestForecastSchedule(t *testing.T) {
	now := time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC)
	f := &Forecaster{cfg: Config{Now: func() time.Time { return now }}}
	if !f.isDue() {
		t.Error("nothing is measured after a start")
	}
	f.limits, f.measuredAt = []bus.Limit{{}}, now
	if now = now.Add(59 * time.Minute); f.isDue() {
		t.Error("measured again, and nobody has asked")
	}
	if f.Limits(); !f.isDue() || f.isDue() {
		t.Error("who asks gets old figures for longer than a moment, or all nodes measure for ever")
	}
	if now = now.Add(time.Minute); !f.isDue() {
		t.Error("not measured after an hour")
	}
}
