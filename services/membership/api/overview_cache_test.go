package api

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// The gate opens when the doubts end, and must not get the overview from before.
func TestOverviewExpiresWhenDoubtsEnd(t *testing.T) {
	var cache overviewCache
	now := time.Unix(1000, 0)
	report := func() bus.Cluster { return bus.Cluster{} }
	cache.expireOnChange("", true)
	during := cache.get(report, now)

	cache.expireOnChange("", true)
	if cache.get(report, now) != during {
		t.Error("the overview was made again without a change")
	}
	cache.expireOnChange("", false)
	if cache.get(report, now) == during {
		t.Error("the overview has outlasted the doubts")
	}
}
