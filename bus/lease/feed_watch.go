package lease

import "time"

// watchFeed stops the View's consumer if it has stalled, or if the process is now connected to another server. A server that
// can no longer read its disk sends heartbeats but no records. The caller holds mu.
func (v *View) watchFeed(now time.Time, server string) {
	f := &v.feed
	if !v.live || f.stop == nil {
		return
	}
	var why error
	switch {
	case v.isFeedStalled(now):
		why = errFeedStalled
	case server != "" && f.server != server:
		why = errServerChanged
	default:
		return
	}
	f.stop(why)
	f.stop = nil
}

// isFeedStalled reports whether the View's consumer is overdue in delivering a barrier record that JetStream has stored. It
// checks the oldest such record, because a new one is written every second. A consumer that still delivers other records is
// considered slow rather than stalled, as long as the lease allows. So is one that this process reads too slowly. The caller
// holds mu.
func (v *View) isFeedStalled(now time.Time) bool {
	stored := v.barriers.stored
	f := &v.feed
	timeout := feedStallTimeout
	if v.cfg.Lease != 0 {
		timeout = min(feedStallTimeout, v.cfg.Lease/2)
	}
	if len(stored) == 0 || f.reader.Buffered() > 0 {
		return false
	}
	if f.isRemoteIdle(now) {
		timeout = min(timeout, remoteFeedStallTimeout)
	}
	late := now.Sub(stored[0].ackedAt)
	return late > timeout && (now.Sub(f.lastRecordAt) > timeout || late > MaxLease/2)
}

// isRemoteIdle reports whether the consumer is on another node and has delivered nothing for more than three renewal
// intervals.
func (f *activeFeed) isRemoteIdle(now time.Time) bool {
	return f.reader != nil && f.reader.Node != f.server && now.Sub(f.lastRecordAt) > 3*renewInterval
}
