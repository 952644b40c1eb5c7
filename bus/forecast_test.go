package bus

import (
	"testing"
	"time"
)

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
