package gate

import (
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/cli/unibusctl/internal/longwork"
)

// A default limit begins anew when a copy advances, also that of an outer wait. A timeout that was given does not.
func TestLimitOfWait(t *testing.T) {
	for given, want := range map[time.Duration]time.Duration{0: 5 * time.Minute, 4 * time.Minute: 4 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			o := Options{GateTimeout: given}
			outer, cancelOuter := o.WithWaitTimeout(t.Context(), 2*time.Minute)
			defer cancelOuter()
			inner, cancelInner := o.WithWaitTimeout(outer, time.Hour)
			defer cancelInner()
			for range 3 {
				<-time.After(time.Minute)
				longwork.Advance(inner)
			}
			<-inner.Done()
			if got := time.Since(began); got != want {
				t.Errorf("with a timeout of %s it ends after %s, want %s", given, got, want)
			}
		})
	}
}

// A new reason is printed at once, and mere progress only now and then.
func TestWaitLog(t *testing.T) {
	var log WaitLog
	start := time.Unix(1_000_000, 0)
	for _, c := range []struct {
		second int
		reason string
		want   bool
	}{
		{0, "n3 is not ready", true},
		{20, "n3 is not ready", false},
		{21, "n3 is copying shop/A, shop/B, and has 1.0 of 9.0 GiB", true},
		{22, "n3 is copying shop/A, and has 1.1 of 9.0 GiB", false},
		{36, "n3 is copying shop/A, and has 2.0 of 9.0 GiB", true},
		{37, "n3 is copying shop/A, and has 2.1 of 9.0 GiB; n2 is not ready", true},
	} {
		if got := log.IsDue(c.reason, start.Add(time.Duration(c.second)*time.Second)); got != c.want {
			t.Errorf("%q after %d s: %v", c.reason, c.second, got)
		}
	}
}
