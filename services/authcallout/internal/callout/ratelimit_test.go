package callout

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A user who connects in a loop is limited to the burst and then to the pace.
// Other users are not affected.
func TestConnectRateLimit(t *testing.T) {
	pace, err := ParseRateLimit("10:30")
	must(t, err)
	c := newConnectLimiter(pace)
	now := testTime
	loop := func(who byte) (taken int) {
		for range 100 {
			if c.allow(bus.UserKey{who}, now) {
				taken++
			}
		}
		return taken
	}
	if a, b := loop(1), loop(2); a != 30 || b != 30 {
		t.Errorf("%d and %d connects at once, and 30 are allowed", a, b)
	}
	if now = now.Add(time.Second); loop(1) != 10 {
		t.Error("10 more are not allowed after a second")
	}
	for i := range 2 * maxTrackedUsers {
		c.allow(bus.UserKey{3, byte(i), byte(i >> 8), byte(i >> 16)}, now)
	}
	if len(c.refilledAt) > maxTrackedUsers {
		t.Errorf("%d users are remembered", len(c.refilledAt))
	}
	for _, s := range []string{"", "10", "0:1", "1:0", "10:30 ", "a:b", "10:99999999"} {
		if _, err := ParseRateLimit(s); err == nil {
			t.Errorf("%q is a pace", s)
		}
	}
}

func TestReplicasAreNoLoop(t *testing.T) {
	const replicas = 1000
	c := newConnectLimiter(RateLimit{PerSecond: 10, Burst: 30})
	now := testTime
	service, looping := bus.UserKey{1}, bus.UserKey{2}
	connect := func(who bus.UserKey, stays bool) (admitted int) {
		for ; admitted < replicas && c.allow(who, now); admitted++ {
			c.updateConnCount(who, +1, now)
			if !stays {
				c.updateConnCount(who, -1, now)
			}
		}
		return admitted
	}
	if n := connect(looping, false); n != 30 {
		t.Errorf("a loop got in %d times", n)
	}
	for round := range 3 {
		if n := connect(service, true); n != replicas {
			t.Fatalf("round %d: %d replicas got in", round, n)
		}
		for range replicas { // as after a change of their grant
			c.updateConnCount(service, -1, now)
		}
	}
	if n := connect(service, false) + connect(service, false); n != 1026 {
		t.Errorf("a loop beside the replicas got in %d times", n)
	}
	now = now.Add(peakRetention + time.Second)
	if n := connect(service, false); n != 30 || len(c.connCounts) != 1 {
		t.Errorf("long after the replicas, a loop got in %d times, and %d credentials are remembered", n, len(c.connCounts))
	}
}
