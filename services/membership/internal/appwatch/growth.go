package appwatch

import "time"

const (
	// minGrowth is by how many the waiting messages must have grown.
	minGrowth = 100
	// growthPause is the time without a new peak after which a growth has ended.
	growthPause = 35 * time.Second
	// minRises keeps two bursts that overlap from counting as a trend.
	minRises = 2
)

// growth is a time in which the messages that wait for a consumer, mirror or source have kept reaching new peaks. Unacknowledged
// messages do not count, because a program that delays its jobs has ever more of them.
type growth struct {
	Since  time.Time `json:"since"`
	From   uint64    `json:"from"`
	Peak   uint64    `json:"peak"`
	PeakAt time.Time `json:"peak_at"`
	Trend  *trend    `json:"trend,omitempty"`
}

// trend is a series of bursts, each of which has found more messages waiting than the one before.
type trend struct {
	Since time.Time `json:"since"`
	From  uint64    `json:"from"` // before the first burst
	At    time.Time `json:"at"`
	Low   uint64    `json:"low"` // before the latest burst
	Rises int       `json:"rises"`
}

// with returns g, which may be nil, after a reading. It returns nil if nothing waits.
func (g *growth) with(waiting uint64, now time.Time) *growth {
	if waiting == 0 {
		return nil
	}
	anew := &growth{Since: now, From: waiting, Peak: waiting, PeakAt: now}
	switch {
	case g == nil:
		return anew
	case waiting > g.Peak:
		grown := &growth{Since: g.Since, From: g.From, Peak: waiting, PeakAt: now, Trend: g.Trend}
		if isNewBurst := g.Peak == g.From; isNewBurst {
			grown.Trend = g.Trend.with(g.From, now)
		}
		return grown
	case waiting > g.From && now.Sub(g.PeakAt) <= growthPause:
		return g
	}
	if g.Trend != nil && waiting > g.Trend.Low {
		anew.Trend = g.Trend
	}
	return anew
}

// with returns t, which may be nil, after a burst that has found low messages waiting.
func (t *trend) with(low uint64, now time.Time) *trend {
	if t == nil {
		return &trend{Since: now, From: low, At: now, Low: low}
	}
	return &trend{Since: t.Since, From: t.From, At: now, Low: low, Rises: t.Rises + 1}
}

// isBehind reports whether the waiting messages have grown for as long as patience, steadily or in bursts. g may be nil.
func (g *growth) isBehind(waiting uint64, now time.Time, patience time.Duration) bool {
	if g == nil {
		return false
	}
	isSteady := g.PeakAt.Sub(g.Since) >= patience && waiting >= g.From+minGrowth
	return isSteady || g.Trend.isRising(now, patience)
}

func (t *trend) isRising(now time.Time, patience time.Duration) bool {
	if t == nil || t.Rises < minRises {
		return false
	}
	lasted := t.At.Sub(t.Since)
	usualPause := lasted / time.Duration(t.Rises)
	return lasted >= patience && t.Low >= t.From+minGrowth && now.Sub(t.At) <= 2*usualPause
}

// beginning returns how many messages waited when the growth began, and when that was. g may be nil.
func (g *growth) beginning() (from uint64, since time.Time) {
	switch {
	case g == nil:
		return 0, time.Time{}
	case g.Trend != nil && g.Trend.Rises > 0:
		return g.Trend.From, g.Trend.Since
	}
	return g.From, g.Since
}
