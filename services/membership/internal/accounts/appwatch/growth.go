package appwatch

import "time"

const (
	// minBacklogGrowth is the number of messages by which a backlog must grow before it is reported.
	minBacklogGrowth = 100
	// growthPause is how long a backlog can go without a new peak before its growth counts as over.
	growthPause = 35 * time.Second
	// minRises keeps two bursts that overlap from counting as a trend.
	minRises = 2
)

// backlogGrowth describes a period in which the pending messages of a consumer, mirror or source have kept reaching new
// peaks. Unacknowledged messages don't count, because an application that delays its jobs accumulates them.
type backlogGrowth struct {
	Since          time.Time   `json:"since"`
	PendingAtStart uint64      `json:"from"` // pending messages at Since
	Peak           uint64      `json:"peak"`
	PeakAt         time.Time   `json:"peak_at"`
	Trend          *burstTrend `json:"trend,omitempty"`
}

// burstTrend describes a series of bursts, each of which began with more pending messages than the previous one.
type burstTrend struct {
	Since         time.Time `json:"since"`
	FirstBaseline uint64    `json:"from"`  // pending messages before the first burst
	At            time.Time `json:"at"`    // time of the latest burst
	LastBaseline  uint64    `json:"low"`   // pending messages before the latest burst
	LaterBursts   int       `json:"rises"` // number of bursts after the first
}

// afterPoll tracks whether a backlog is growing. It takes the latest number of pending messages, and returns the
// updated state, or nil if nothing is pending. g is the previous state. It may be nil, and isn't modified.
//
// Growth is tracked in two ways. g itself is a period of steady growth, as in 10, 50, 90. When the growth stops, a new
// period starts from the current number. g.Trend outlives periods, and catches a backlog that comes in bursts and never
// fully drains, as in 10, 500, 30, 600, 80.
func (g *backlogGrowth) afterPoll(pending uint64, now time.Time) *backlogGrowth {
	if pending == 0 {
		return nil
	}

	// newPeriod is the result if there was no period yet, or if the current one has ended.
	newPeriod := &backlogGrowth{Since: now, PendingAtStart: pending, Peak: pending, PeakAt: now}
	switch {
	case g == nil:
		return newPeriod
	case pending > g.Peak: // a new peak
		grown := &backlogGrowth{Since: g.Since, PendingAtStart: g.PendingAtStart, Peak: pending, PeakAt: now, Trend: g.Trend}

		// If the peak was still the starting value, this is the period's first rise, and so the start of a burst.
		if isNewBurst := g.Peak == g.PendingAtStart; isNewBurst {
			grown.Trend = g.Trend.afterBurst(g.PendingAtStart, now)
		}
		return grown
	case pending > g.PendingAtStart && now.Sub(g.PeakAt) <= growthPause:
		return g // no new peak, but too early to say that the growth is over
	}

	// The growth has stopped. Keep the trend if the backlog is still higher than it was before the last burst.
	if g.Trend != nil && pending > g.Trend.LastBaseline {
		newPeriod.Trend = g.Trend
	}
	return newPeriod
}

// afterBurst returns the trend extended by a burst that began with baseline pending messages. t may be nil.
func (t *burstTrend) afterBurst(baseline uint64, now time.Time) *burstTrend {
	if t == nil {
		return &burstTrend{Since: now, FirstBaseline: baseline, At: now, LastBaseline: baseline}
	}
	return &burstTrend{Since: t.Since, FirstBaseline: t.FirstBaseline, At: now, LastBaseline: baseline, LaterBursts: t.LaterBursts + 1}
}

// isBehind reports whether the backlog has grown for at least gracePeriod, either steadily or in bursts. g may be nil.
func (g *backlogGrowth) isBehind(pending uint64, now time.Time, gracePeriod time.Duration) bool {
	if g == nil {
		return false
	}
	isSteady := g.PeakAt.Sub(g.Since) >= gracePeriod && pending >= g.PendingAtStart+minBacklogGrowth
	return isSteady || g.Trend.isRising(now, gracePeriod)
}

// isRising reports whether a backlog keeps building up through bursts of messages that are never fully worked off. It
// goes by the baselines, the backlog just before each burst. For example, the backlog 10, 500, 30, 600, 80, 700 has the
// rising baselines 10, 30 and 80. t may be nil.
func (t *burstTrend) isRising(now time.Time, gracePeriod time.Duration) bool {
	if t == nil || t.LaterBursts < minRises { // LaterBursts doesn't count the first burst
		return false
	}

	duration := t.At.Sub(t.Since) // t.At is the time of the latest burst
	averageGap := duration / time.Duration(t.LaterBursts)
	return duration >= gracePeriod && // it has gone on for long enough
		t.LastBaseline >= t.FirstBaseline+minBacklogGrowth && // the baseline has risen significantly
		now.Sub(t.At) <= 2*averageGap // the bursts haven't stopped: the last was at most two usual gaps ago
}

// beginning returns how many messages were pending when the backlog began to grow, and when that was. If the backlog
// has grown over a series of bursts, that is the start of the first one. g may be nil.
func (g *backlogGrowth) beginning() (from uint64, since time.Time) {
	switch {
	case g == nil:
		return 0, time.Time{}
	case g.Trend != nil && g.Trend.LaterBursts > 0:
		return g.Trend.FirstBaseline, g.Trend.Since
	}
	return g.PendingAtStart, g.Since
}
