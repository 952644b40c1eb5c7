package node

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/clockguard"
	"unibus.internal/services/membership/internal/node/reporting"
)

// updateClockOffset works out how far the peer's clock is ahead of ours, from the report that has just arrived at
// localNode. It stores two values:
//
//   - rawClockOffset is the report's timestamp minus now. It is too low by the network delay.
//   - clockOffset is the part of the offset that no delay can explain.
//
// The results use the raw values, because they only trigger a closer look. isSkewed means that either node has measured
// more than the tolerance. hasJumped means that our measurement has changed by more than the tolerance since the
// previous report.
func (p *peer) updateClockOffset(localNode string, now time.Time) (isSkewed, hasJumped bool) {
	previous := p.rawClockOffset
	p.rawClockOffset = p.Time.Sub(now)

	// The peer measures our clock in the same way, and reports that in Ahead. The true offset lies between our value
	// and the negative of theirs, and minimumOffset picks the point closest to zero. For example, if the peer is 5 s
	// ahead and messages take 1 s, we measure 4 s and the peer measures -6 s. The offset is between 4 s and 6 s, so
	// clockOffset is 4 s.
	theirMillis, hasMeasured := p.Ahead[localNode]
	theirOffset := time.Duration(theirMillis) * time.Millisecond
	if hasMeasured {
		p.clockOffset = minimumOffset(p.rawClockOffset, -theirOffset)
		p.hasClockOffset = true
	}

	isSkewed = max(p.rawClockOffset.Abs(), theirOffset.Abs()) > stream.ClockTolerance
	hasJumped = (p.rawClockOffset - previous).Abs() > stream.ClockTolerance
	return isSkewed, hasJumped
}

// minimumOffset returns the clock offset closest to zero between two measurements, one made in each direction. A
// network delay makes the sender's clock look behind, so the two enclose the true offset. Their mean would mistake a
// delay in one direction for a wrong clock.
func minimumOffset(ours, theirs time.Duration) time.Duration {
	lowest := min(ours, theirs)
	highest := max(ours, theirs)
	return min(max(0, lowest), highest)
}

// clockFault returns the fault if the local clock is wrong. The clock is considered wrong if at
// least two peers disagree with it while agreeing with each other.
func (in healthInput) clockFault() (_ fault, isWrong bool) {
	var offsets []time.Duration
	var peers []string
	for _, p := range in.peers {
		if in.isFresh(p) && p.hasClockOffset {
			offsets = append(offsets, p.clockOffset)
			peers = append(peers, p.Node)
		}
	}

	// Judge only if there are enough peers, and their clocks agree with each other.
	if len(offsets) < reporting.MinServingPeers || slices.Max(offsets)-slices.Min(offsets) > stream.ClockTolerance {
		return fault{}, false
	}

	// Use the smaller offset, so that the clock is wrong only if every peer says so.
	nearest := slices.MinFunc(offsets, func(a, b time.Duration) int { return int(a.Abs() - b.Abs()) })
	if nearest.Abs() <= stream.ClockTolerance {
		return fault{}, false
	}

	// An offset is the peer's clock minus ours. The text ends like "12s behind n2 and n3".
	direction := "ahead of"
	if nearest > 0 {
		direction = "behind"
	}
	return fault{
		Code: condition.ClockWrong,
		What: fmt.Sprintf("its clock is %s %s %s",
			nearest.Abs().Round(time.Second), direction, strings.Join(peers, " and ")),
		Next:     bus.Command(clockCommand, in.node),
		mustStop: true,
	}, true
}

// IsClockConfirmed reports whether another node agrees with this node's clock right now. Call it after finding that
// something has expired, and before making that permanent. Holding a lease doesn't confirm the clock, because the node
// may lead the stream itself.
func (n *Node) IsClockConfirmed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := n.cfg.Now()
	return slices.ContainsFunc(n.allNodes, func(p peer) bool { return p.Node != n.cfg.Node && p.confirmsTime(now) })
}

// IsClockContradicted reports whether both other nodes' clocks are far from this node's right now, and the operator
// hasn't chosen to trust it. The health check takes such a node out of service, but needs several seconds for that.
func (n *Node) IsClockContradicted() bool {
	n.mu.Lock()
	now := n.cfg.Now()
	contradicting := 0
	for _, p := range n.allNodes {
		if skew, isRecent := p.skewAt(now); p.Node != n.cfg.Node && isRecent && skew > clockguard.LargeSkew {
			contradicting++
		}
	}
	n.mu.Unlock()

	return contradicting >= reporting.MinServingPeers && !n.cfg.Clock.IsOverridden()
}

// countRunningPeers returns the number of other nodes whose membership service has reported recently.
func (n *Node) countRunningPeers() (running int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range n.allNodes {
		if p.Node != n.cfg.Node && n.cfg.Now().Sub(p.lastSeen) < silenceTimeout {
			running++
		}
	}
	return running
}

func (p *peer) confirmsTime(now time.Time) bool {
	skew, isRecent := p.skewAt(now)
	return isRecent && skew <= stream.ClockTolerance
}

// skewAt returns how far the local wall clock is from the peer's, and whether the peer's last report is recent. It
// extrapolates the peer's time with the monotonic clock, so a local clock step shows before the next report arrives.
func (p *peer) skewAt(now time.Time) (skew time.Duration, isRecent bool) {
	age := now.Sub(p.lastSeen)
	return p.Time.Add(age).Sub(now.Round(0)).Abs(), age < silenceTimeout
}
