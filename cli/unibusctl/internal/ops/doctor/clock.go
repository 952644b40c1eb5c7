package doctor

import (
	"context"
	"math"
	"net/http"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/tick"
)

// The "clock" check warns, or fails, if a node's clock is at least this far from the local one.
const (
	warningClockOffset  = 2 * time.Second
	criticalClockOffset = 5 * time.Second
)

// A node reports its time in whole seconds, so several readings within one second narrow its offset down.
const (
	maxClockReadings     = 5
	clockReadingInterval = time.Second / maxClockReadings
)

// offsetRange holds the bounds on how far a node's clock is ahead of the local one.
type offsetRange struct{ low, high time.Duration }

// offsetOf returns the range of offsets that are consistent with date, a time that the node read between the local
// times began and ended, and truncated to whole seconds.
func offsetOf(date, began, ended time.Time) offsetRange {
	return offsetRange{low: date.Sub(ended), high: date.Add(time.Second).Sub(began)}
}

// minOffset returns the offset in the range that is nearest to 0.
func (r offsetRange) minOffset() time.Duration { return max(r.low, min(r.high, 0)) }

// maxDistance returns how far apart the clocks may be at most.
func (r offsetRange) maxDistance() time.Duration { return max(r.low.Abs(), r.high.Abs()) }

// isUndecided reports whether the range is too wide to tell if the offset deserves a warning.
func (r offsetRange) isUndecided() bool {
	return r.minOffset().Abs() < warningClockOffset && r.maxDistance() > warningClockOffset
}

// narrow takes further clock readings until the range shows whether the offset deserves a warning, and returns their
// intersection. It stops after maxClockReadings in all, or if read fails, which it shows by returning nil.
func (r offsetRange) narrow(ctx context.Context, read func() *offsetRange) offsetRange {
	for range maxClockReadings - 1 {
		if !r.isUndecided() || tick.Pause(ctx, clockReadingInterval) != nil {
			break
		}
		next := read()
		if next == nil {
			break
		}
		r = offsetRange{low: max(r.low, next.low), high: min(r.high, next.high)}
	}
	return r
}

// fetchHealth fetches a node's /healthz, and estimates its clock offset from the Date header. offset is nil if there is
// no date.
func (c *checker) fetchHealth(ctx context.Context, n *targetNode) (h nodes.Health, offset *offsetRange, err error) {
	began := c.Now()

	// Reach queries a list of nodes. Here it has only this one, so the result has one element.
	health, err := nodes.Reach{API: []string{n.apiURL}, CA: c.Reach.CA, Timeout: c.Reach.Timeout}.Health(ctx)
	if err != nil {
		return h, nil, err
	}

	if date, err := http.ParseTime(health[0].Date); err == nil {
		offset = new(offsetOf(date, began, c.Now()))
	}
	return health[0], offset, nil
}

const clockHint = "chronyc tracking, on the node"

// checkClock checks that a node's clock agrees with the other nodes and with the local one. health and offset are the
// results of fetchHealth. It takes more readings if offset is too imprecise.
func (c *checker) checkClock(ctx context.Context, n *targetNode, health nodes.Health, offset *offsetRange) {
	switch {
	case offset == nil:
		c.addCheck(diag.Unknown, n.name, "clock", clockHint, "the API sends no date")
	case hasWrongClock(health):
		c.addCheck(diag.Critical, n.name, "clock", clockHint, "the node and the others disagree: %s", health.Error)
	default:
		c.addClockOffset(n.name, offset.narrow(ctx, func() *offsetRange {
			_, next, _ := c.fetchHealth(ctx, n) // on error, next is nil
			return next
		}))
	}
}

// addClockOffset records the "clock" check for a node's measured offset. The measurement is a range. The check fails
// only if even the offset in that range that is closest to zero is too large, and is skipped if the measurement is
// inconclusive.
func (c *checker) addClockOffset(node string, offset offsetRange) {
	const offFormat = "off by %s or more from this machine's"
	switch minOffset := offset.minOffset(); {
	case minOffset.Abs() >= criticalClockOffset:
		c.addCheck(diag.Critical, node, "clock", clockHint, offFormat, minOffset.Round(100*time.Millisecond))
	case minOffset.Abs() >= warningClockOffset:
		c.addCheck(diag.Warning, node, "clock", clockHint, offFormat, minOffset.Round(100*time.Millisecond))
	case offset.isUndecided():
		c.addSkipped("the clock of " + node + ": it may be just over 2 s from this machine's, or its answers are too slow to tell")
	default:
		c.addCheck(diag.OK, node, "clock", "", "at most about %.0f s from this machine's", math.Ceil(offset.maxDistance().Seconds()))
	}
}

// hasWrongClock reports whether a node says that its peers disagree with its clock.
func hasWrongClock(h nodes.Health) bool {
	if h.Overview == nil { // a node whose server is down sends no overview
		return h.HasCondition(condition.ClockWrong)
	}
	return slices.ContainsFunc(h.Overview.Nodes, func(n healthz.Node) bool { return n.Node == h.Node && n.WrongClock })
}
