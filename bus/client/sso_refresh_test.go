package client

import (
	"testing"
	"time"
)

// Access is refreshed after a third of its lifetime. Retries after a failure fit into the remaining
// time, and the user is warned only if no automatic refresh is possible.
func TestSSORefreshSchedule(t *testing.T) {
	began := time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)
	s := SSOSession{Refresh: "r"}
	s.MarkRefreshed(began, began.Add(72*time.Hour))
	if got := s.nextAttempt().Sub(began); got != 24*time.Hour {
		t.Errorf("due after %s", got)
	}
	late := began.Add(60 * time.Hour)
	if s.ExpiresSoon(late) {
		t.Error("a person is told although the program prolongs access")
	}
	for after, pause := range map[time.Duration]time.Duration{
		24 * time.Hour: maxRefreshDelay, 72*time.Hour - 20*time.Second: 2 * time.Second,
		72 * time.Hour: minRefreshDelay, 73 * time.Hour: 6 * time.Minute,
	} {
		s.Tried, s.Why = began.Add(after), "the provider does not answer"
		if got := s.nextAttempt().Sub(s.Tried); got != pause {
			t.Errorf("after %s the next attempt is due in %s, not %s", after, got, pause)
		}
	}
	if !s.ExpiresSoon(late) || s.ExpiresSoon(began) || s.ExpiresSoon(began.Add(73*time.Hour)) {
		t.Error("a person is told too early, too late or never")
	}
}
