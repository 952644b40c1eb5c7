package lease

import "time"

// watchFeed stops the View's consumer, so that it is recreated, if it has stalled or if the process is now connected to
// another server. Heartbeats don't reveal a stall, because a server that can no longer read its disk still sends them.
// The caller holds mu.
func (v *View) watchFeed(now time.Time, server string) {
	feed := &v.feed
	if !v.live || feed.stop == nil {
		return
	}

	var cause error
	switch {
	case v.isFeedStalled(now):
		cause = errFeedStalled
	case server != "" && feed.server != server:
		cause = errServerChanged
	default:
		return
	}
	feed.stop(cause)
	feed.stop = nil
}

// isFeedStalled reports whether the View's consumer is overdue in delivering a barrier, a record that the View has
// written to confirm that it is current, and that JetStream has stored. The caller holds mu.
func (v *View) isFeedStalled(now time.Time) bool {
	stored := v.barriers.storedBarriers
	feed := &v.feed
	timeout := feedStallTimeout
	if v.cfg.Lease != 0 {
		timeout = min(feedStallTimeout, v.cfg.Lease/2)
	}

	if len(stored) == 0 || feed.reader.Buffered() > 0 {
		return false // nothing is outstanding, or this process is merely reading too slowly
	}
	if feed.isRemoteIdle(now) { // the consumer is on another node, and has been silent for a while
		timeout = min(timeout, remoteFeedStallTimeout)
	}

	// Check the oldest barrier, because a new one is written every second. A consumer that still delivers other records
	// counts as slow rather than stalled, for as long as the lease allows.
	overdue := now.Sub(stored[0].ackedAt)
	return overdue > timeout && (now.Sub(feed.lastRecordAt) > timeout || overdue > MaxLease/2)
}

// isRemoteIdle reports whether the consumer is on another node and has delivered nothing for more than three renewal
// intervals.
func (f *activeFeed) isRemoteIdle(now time.Time) bool {
	return f.reader != nil && f.reader.Node != f.server && now.Sub(f.lastRecordAt) > 3*renewInterval
}
