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

// Steady growth gives a forecast weeks ahead. A single import gives none, and neither does the first day.
func TestFullAt(t *testing.T) {
	monday := time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC)
	days := func(used ...int64) (out []UsageSample) {
		for i, u := range used {
			out = append(out, UsageSample{monday.AddDate(0, 0, i), u})
		}
		return out
	}
	for name, c := range map[string]struct {
		samples []UsageSample
		from    int // days from the last sample; 0, 0: no date
		to      int
	}{
		"one a working day": {days(0, 10, 20, 30, 40, 50, 50, 50, 60, 70, 80, 90, 100, 100, 100), 85, 130},
		"one a week":        {days(0, 0, 0, 0, 0, 0, 0, 10, 10, 10, 10, 10, 10, 10, 20, 20, 20, 20, 20, 20, 20, 30), 600, 1200},
		"the first day":     {days(0, 500), 0, 0},
		"an import":         {days(0, 0, 500, 500, 500, 500, 500, 500, 500, 500), 0, 0},
		"a cleaning":        {days(100, 200, 300, 400, 500, 100, 200, 300, 400, 500), 4, 7},
		"nothing changes":   {days(7, 7, 7, 7, 7), 0, 0},
		"it shrinks":        {days(70, 60, 50, 40, 30), 0, 0},
		"nothing known":     {nil, 0, 0},
	} {
		on := ForecastFull(c.samples, 1000)
		if on == nil {
			if c.to != 0 {
				t.Errorf("%s: never", name)
			}
			continue
		}
		if left := int(on.Sub(c.samples[len(c.samples)-1].At).Hours() / 24); left < c.from || left > c.to || c.to == 0 {
			t.Errorf("%s: full in %d days, want %d to %d", name, left, c.from, c.to)
		}
	}
	if on := ForecastFull(days(1000), 1000); on == nil || !on.Equal(monday) {
		t.Errorf("what is full is full on %v", on)
	}
}
