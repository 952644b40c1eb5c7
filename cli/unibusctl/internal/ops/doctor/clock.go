package doctor

import (
	"context"
	"math"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/condition"
	"unibus.internal/internal/healthz"
)

// The offsets between a node's clock and this machine's from which the check "clock" warns, and fails.
const (
	warningClockOffset  = 2 * time.Second
	criticalClockOffset = 5 * time.Second
)

// A node tells whole seconds, so further readings within one second narrow its offset down.
const (
	maxClockReadings     = 5
	clockReadingInterval = time.Second / maxClockReadings
)

// offsetRange has the bounds of how far a node's clock is ahead of this machine's.
type offsetRange struct{ low, high time.Duration }

// offsetOf returns the offsets that explain date, which a node has cut to whole seconds between the local times began and ended.
func offsetOf(date, began, ended time.Time) offsetRange {
	return offsetRange{low: date.Sub(ended), high: date.Add(time.Second).Sub(began)}
}

// least returns the offset that is nearest to 0.
func (r offsetRange) least() time.Duration { return max(r.low, min(r.high, 0)) }

// most returns how far apart the clocks may be.
func (r offsetRange) most() time.Duration { return max(r.low.Abs(), r.high.Abs()) }

func (r offsetRange) isUndecided() bool {
	return r.least().Abs() < warningClockOffset && r.most() > warningClockOffset
}

// narrow adds further readings while r is undecided. read returns nil if it fails.
func (r offsetRange) narrow(ctx context.Context, read func() *offsetRange) offsetRange {
	for range maxClockReadings - 1 {
		if !r.isUndecided() || stream.Pause(ctx, clockReadingInterval) != nil {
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

// fetchHealth asks a node for its health. The offset is nil if the node has sent no date.
func (c *checker) fetchHealth(ctx context.Context, n *targetNode) (h nodes.Health, offset *offsetRange, err error) {
	began := c.Now()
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

// checkClock goes on from a result of fetchHealth.
func (c *checker) checkClock(ctx context.Context, n *targetNode, h nodes.Health, offset *offsetRange) {
	switch {
	case offset == nil:
		c.addCheck(term.Unknown, n.name, "clock", clockHint, "the API sends no date")
	case hasWrongClock(h):
		c.addCheck(term.Critical, n.name, "clock", clockHint, "the node and the others disagree: %s", h.Error)
	default:
		c.addClockOffset(n.name, offset.narrow(ctx, func() *offsetRange {
			_, next, _ := c.fetchHealth(ctx, n)
			return next
		}))
	}
}

func (c *checker) addClockOffset(node string, offset offsetRange) {
	const isOff = "off by %s or more from this machine's"
	switch least := offset.least(); {
	case least.Abs() >= criticalClockOffset:
		c.addCheck(term.Critical, node, "clock", clockHint, isOff, least.Round(100*time.Millisecond))
	case least.Abs() >= warningClockOffset:
		c.addCheck(term.Warning, node, "clock", clockHint, isOff, least.Round(100*time.Millisecond))
	case offset.isUndecided():
		c.addSkipped("the clock of " + node + ": it may be just over 2 s from this machine's, or its answers are too slow to tell")
	default:
		c.addCheck(term.OK, node, "clock", "", "at most about %.0f s from this machine's", math.Ceil(offset.most().Seconds()))
	}
}

// hasWrongClock reports whether a node says that the others disagree with its clock.
func hasWrongClock(h nodes.Health) bool {
	if h.Overview == nil { // a release up to level 10 sends no overview, and neither does a node without its server
		return h.HasCondition(condition.ClockWrong)
	}
	return slices.ContainsFunc(h.Overview.Nodes, func(n healthz.Node) bool { return n.Node == h.Node && n.WrongClock })
}
