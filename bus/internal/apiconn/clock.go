package apiconn

import (
	"sync"
	"time"
)

// ClockResolution is the precision of the HTTP Date header, from which the client learns the cluster's time.
const ClockResolution = time.Second

// Clock estimates the cluster's time from API responses, so that hosts whose clocks differ agree on when a live
// request expires. It corrects the local time only by the amount by which it is certainly wrong. It is safe for
// concurrent use.
type Clock struct {
	mu         sync.Mutex
	offset     time.Duration // the cluster's time minus the local one
	measuredAt time.Time     // zero: never
}

// record updates the estimate of how far the cluster's clock is ahead of ours, from the Date header of a response. sent
// and received are the local times at which the request was sent and the response arrived.
//
// Date has whole seconds only, so a response gives just a range for the offset. For example, a Date of 12:00:05 for a
// request that took from 12:00:00.0 to 12:00:00.2 means 4.8 to 6 s. The estimate is moved just far enough to be within
// that range.
func (c *Clock) record(date, sent, received time.Time) {
	if date.IsZero() {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	// A fast response gives a narrow range, so the old estimate isn't needed. Start from 0 instead, so that the result
	// is exactly 0 if the clocks may well agree.
	if received.Sub(sent) < ClockResolution {
		c.offset = 0
	}

	// The node read its clock at some point between sent and received, and rounded the time down.
	minOffset := date.Sub(received)
	maxOffset := date.Add(ClockResolution).Sub(sent)
	c.offset = min(max(c.offset, minOffset), maxOffset)
	c.measuredAt = received
}

// ClusterTime returns the cluster's time at the local time now. isFresh reports whether the offset was measured within
// maxAge. If there is no usable measurement, it returns now and false.
func (c *Clock) ClusterTime(now time.Time, maxAge time.Duration) (_ time.Time, isFresh bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	// If the wall clock (selected by Round(0)) and the monotonic clock disagree about the age, the local clock was set
	// or the host was suspended since the measurement. The offset is then useless.
	age := now.Sub(c.measuredAt)
	wasClockSet := (now.Round(0).Sub(c.measuredAt) - age).Abs() > ClockResolution
	if c.measuredAt.IsZero() || wasClockSet {
		return now, false
	}
	return now.Add(c.offset), age <= maxAge
}
