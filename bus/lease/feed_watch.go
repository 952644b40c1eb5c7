package lease

import "time"

// watchFeed ends an unreliable feed. If a server can no longer read its disk, its
// consumers send heartbeats but no records. The caller holds mu.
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

// isFeedStalled reports whether the feed has failed to deliver one of this View's barriers although JetStream has stored
// it. The oldest such barrier counts, because a new one comes every second. A feed that still delivers records is only
// slow, as long as the lease allows it, and so is one that this process reads too slowly. The caller holds mu.
func (v *View) isFeedStalled(now time.Time) bool {
	stored, f, timeout := v.barriers.stored, &v.feed, feedStallTimeout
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

// isRemoteIdle reports whether the feed is on another node, and has missed two renewals.
func (f *activeFeed) isRemoteIdle(now time.Time) bool {
	return f.reader != nil && f.reader.Node != f.server && now.Sub(f.lastRecordAt) > 3*renewInterval
}
