package client

import (
	"sync"
	"time"
)

// clockResolution is the precision of the Date header, by which the cluster's clock is known.
const clockResolution = time.Second

// clusterClock estimates the time of the cluster from its responses, so that machines whose clocks differ agree on when a live
// request expires. It corrects the local time only by the amount by which it is certainly wrong. It is safe for concurrent use.
type clusterClock struct {
	mu         sync.Mutex
	offset     time.Duration // the cluster's time minus the local one
	measuredAt time.Time     // zero: never
}

// record takes the Date of a response, with the local times at which its request was sent and the response was received.
func (c *clusterClock) record(date, sent, received time.Time) {
	if date.IsZero() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if received.Sub(sent) < clockResolution { // only a fast response is exact enough to replace the known offset
		c.offset = 0
	}
	least := date.Sub(received)
	most := date.Add(clockResolution).Sub(sent)
	c.offset = min(max(c.offset, least), most)
	c.measuredAt = received
}

// convert returns the cluster's time at the local time now. isFresh reports that it was measured within maxAge.
func (c *clusterClock) convert(now time.Time, maxAge time.Duration) (_ time.Time, isFresh bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	age := now.Sub(c.measuredAt)
	wasClockSet := (now.Round(0).Sub(c.measuredAt) - age).Abs() > clockResolution // a suspension of the machine looks the same
	if c.measuredAt.IsZero() || wasClockSet {
		return now, false
	}
	return now.Add(c.offset), age <= maxAge
}
