package lease

import "time"

// watchFeed stops the View's consumer, so that it is recreated, if it has stalled or if the process is now connected to
// another server. Heartbeats don't reveal a stall, because a server that can no longer read its disk still sends them.
// The caller holds mu.
func (v *View) watchFeed(now time.Time, server string) {
	feed := &v.feed
	if !v.isFeedLive || feed.stop == nil {
		return
	}

	var cause error
	switch {
	case v.isFeedStalled(now):
		cause = errFeedStalled
	case server != "" && feed.localNode != server:
		cause = errServerChanged
	default:
		return
	}
	feed.stop(cause)
	feed.stop = nil
}

// isFeedStalled reports whether the View's consumer has stopped delivering. The View regularly writes a marker record,
// called a barrier, to the stream. Once JetStream has acknowledged a barrier, the consumer should deliver it promptly.
// The caller holds mu.
func (v *View) isFeedStalled(now time.Time) bool {
	unread := v.barriers.unreadBarriers
	feed := &v.feed

	// Notice a stall before half of this service's lease has passed.
	timeout := feedStallTimeout
	if v.cfg.Lease != 0 {
		timeout = min(feedStallTimeout, v.cfg.Lease/2)
	}

	if len(unread) == 0 || feed.reader.Buffered() > 0 {
		return false // nothing is outstanding, or this process is merely reading too slowly
	}
	if feed.isRemoteIdle(now) { // the consumer is on another node, and has been silent for a while
		timeout = min(timeout, remoteFeedStallTimeout)
	}

	// Measure from the oldest unread barrier, because a new one is written every second.
	waited := now.Sub(unread[0].ackedAt)

	// The barrier must be late. In addition, either nothing else arrives, or the delay is too long even for a consumer
	// that is merely slow.
	return waited > timeout &&
		(now.Sub(feed.lastRecordAt) > timeout || // no other record has arrived either
			waited > MaxLease/2) // half of the longest lease that any service may have
}

// isRemoteIdle reports whether the consumer is on another node and has delivered nothing for more than three renewal
// intervals.
func (f *activeFeed) isRemoteIdle(now time.Time) bool {
	return f.reader != nil && f.reader.Node != f.localNode && now.Sub(f.lastRecordAt) > 3*renewInterval
}
