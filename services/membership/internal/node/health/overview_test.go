package health

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// The gate opens when the doubts end, and must not get the overview from before.
func TestOverviewExpiresWhenDoubtsEnd(t *testing.T) {
	var cache OverviewCache
	now := time.Unix(1000, 0)
	report := func() bus.Cluster { return bus.Cluster{} }
	cache.expireOnChange("", true)
	during := cache.Get(report, now)

	cache.expireOnChange("", true)
	if cache.Get(report, now) != during {
		t.Error("the overview was made again without a change")
	}
	cache.expireOnChange("", false)
	if cache.Get(report, now) == during {
		t.Error("the overview has outlasted the doubts")
	}
}
