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
	Since   time.Time   `json:"since"`
	Initial uint64      `json:"from"` // pending messages at Since
	Peak    uint64      `json:"peak"`
	PeakAt  time.Time   `json:"peak_at"`
	Trend   *burstTrend `json:"trend,omitempty"`
}

// burstTrend describes a series of bursts, each of which began with more pending messages than the previous one.
type burstTrend struct {
	Since         time.Time `json:"since"`
	FirstBaseline uint64    `json:"from"`  // pending messages before the first burst
	At            time.Time `json:"at"`    // time of the latest burst
	LastBaseline  uint64    `json:"low"`   // pending messages before the latest burst
	Rises         int       `json:"rises"` // number of bursts after the first
}

// afterPoll updates g, a period in which a backlog has kept reaching new peaks, with the latest number of pending
// messages. It returns the updated period, or nil if nothing is pending. g may be nil, and isn't modified.
func (g *backlogGrowth) afterPoll(pending uint64, now time.Time) *backlogGrowth {
	if pending == 0 {
		return nil
	}

	restarted := &backlogGrowth{Since: now, Initial: pending, Peak: pending, PeakAt: now}
	switch {
	case g == nil:
		return restarted
	case pending > g.Peak:
		grown := &backlogGrowth{Since: g.Since, Initial: g.Initial, Peak: pending, PeakAt: now, Trend: g.Trend}

		// The first rise of a period is the start of a burst. Trend tracks a series of bursts, across periods.
		if isNewBurst := g.Peak == g.Initial; isNewBurst {
			grown.Trend = g.Trend.afterBurst(g.Initial, now)
		}
		return grown
	case pending > g.Initial && now.Sub(g.PeakAt) <= growthPause:
		return g // no new peak, but too early to say that the growth is over
	}

	// The growth is over, so start a new period. The trend continues if the backlog hasn't fallen back to where it was
	// before the last burst.
	if g.Trend != nil && pending > g.Trend.LastBaseline {
		restarted.Trend = g.Trend
	}
	return restarted
}

// afterBurst returns the trend extended by a burst that began with baseline pending messages. t may be nil.
func (t *burstTrend) afterBurst(baseline uint64, now time.Time) *burstTrend {
	if t == nil {
		return &burstTrend{Since: now, FirstBaseline: baseline, At: now, LastBaseline: baseline}
	}
	return &burstTrend{Since: t.Since, FirstBaseline: t.FirstBaseline, At: now, LastBaseline: baseline, Rises: t.Rises + 1}
}

// isBehind reports whether the backlog has grown for at least gracePeriod, either steadily or in bursts. g may be nil.
func (g *backlogGrowth) isBehind(pending uint64, now time.Time, gracePeriod time.Duration) bool {
	if g == nil {
		return false
	}
	isSteady := g.PeakAt.Sub(g.Since) >= gracePeriod && pending >= g.Initial+minBacklogGrowth
	return isSteady || g.Trend.isRising(now, gracePeriod)
}

// isRising reports whether a series of bursts has raised the backlog significantly over at least gracePeriod, and
// whether they are still occurring at about their usual rate. A baseline is the backlog just before a burst. t may be
// nil.
func (t *burstTrend) isRising(now time.Time, gracePeriod time.Duration) bool {
	if t == nil || t.Rises < minRises {
		return false
	} // At is the time of the latest burst
	duration := t.At.Sub(t.Since)
	averageGap := duration / time.Duration(t.Rises)
	return duration >= gracePeriod && t.LastBaseline >= t.FirstBaseline+minBacklogGrowth && now.Sub(t.At) <= 2*averageGap
}

// beginning returns how many messages were pending when the backlog began to grow, and when that was. If the backlog
// has grown over a series of bursts, that is the start of the first one. g may be nil.
func (g *backlogGrowth) beginning() (from uint64, since time.Time) {
	switch {
	case g == nil:
		return 0, time.Time{}
	case g.Trend != nil && g.Trend.Rises > 0:
		return g.Trend.FirstBaseline, g.Trend.Since
	}
	return g.Initial, g.Since
}
