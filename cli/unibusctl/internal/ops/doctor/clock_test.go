package doctor

import (
	"testing"
	"testing/synctest"
	"time"
)

// A clock passes only if it was seen to be within 2 s, in whichever part of a second it is read.
func TestClockPassesOnlyWithinTwoSeconds(t *testing.T) {
	const ms = time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		for _, row := range []struct {
			ahead, oneWay time.Duration
			want          string
		}{
			{0, 450 * ms, "ok"},
			{1600 * ms, ms, "ok"},
			{-1600 * ms, ms, "ok"},
			{2400 * ms, ms, "warning"},
			{-2400 * ms, ms, "warning"},
			{7000 * ms, ms, "critical"},
			{2400 * ms, 900 * ms, "skipped"},
		} {
			read := func() *offsetRange {
				now := time.Now()
				return new(offsetOf(now.Add(row.ahead).Truncate(time.Second), now.Add(-row.oneWay), now.Add(row.oneWay)))
			}
			for range 20 {
				<-time.After(70 * ms)
				c := &checker{skipped: map[string]string{}}
				c.addClockOffset("n1", read().narrow(t.Context(), read))
				got := "skipped"
				if len(c.skipped) == 0 {
					got = c.checks[0].Status.String()
				}
				if got != row.want {
					t.Errorf("%+v: %s", row, got)
				}
			}
		}
	})
}
