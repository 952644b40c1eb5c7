package node

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/doubt"
)

// This file compares each replica of this node with those of the other nodes, and puts the short ones in doubt.

// replayTime is how long after the start of a server a surplus can be the result of its replay.
const replayTime = time.Minute

// differingStreamsLocked returns the streams whose counts differ, and since when. The expiry of messages may explain that, but only
// their settings tell, which are too large to be read for all.
func (n *Node) differingStreamsLocked(before map[string]time.Time, now time.Time) map[string]time.Time {
	differing := map[string]time.Time{}
	for key, r := range n.doubts.replicas {
		s := n.standingLocked(key, r.ID, doubt.Expiry{}, now)
		since, hasDiffered := before[r.ID]
		switch {
		case len(s.Own) == 0:
			delete(n.doubts.replicas, key)
		case s.Differs(), hasDiffered && s.HasUnknownPeer():
			differing[r.ID] = cmp.Or(since, now)
		}
	}
	return differing
}

func (n *Node) standingLocked(key, id string, e doubt.Expiry, now time.Time) doubt.Standing {
	isTrusted := func(node string) bool { return n.isTrustedLocked(node, id) }
	return doubt.Compare(n.cfg.Node, n.counts.Of(key, now), e, isTrusted)
}

// isTrustedLocked reports whether nothing is known against another node's replica of a stream.
func (n *Node) isTrustedLocked(node, id string) bool {
	start := n.recovery.peers[node].EmptyStart
	hasBegunEmpty := start != nil && start.HasDoubts && !doubt.IsRoomStream(id)
	return !hasBegunEmpty && !slices.Contains(n.unfitLeadersLocked(node), id)
}

// surveyLocked judges the differences of the streams that were read, and returns the state of this node's replicas as far as it does
// not depend on the repair.
func (n *Node) surveyLocked(run *doubtRun, now time.Time) (found doubtFindings) {
	found.standings = map[string]doubt.Standing{}
	var exposed []doubt.Stream
	for _, id := range run.streamsOfInterest() {
		s, wasRead := run.streams[id]
		if !wasRead {
			continue
		}
		standing := n.standingLocked(s.Key(), id, s.Config.Expiry, now)
		found.standings[id] = standing
		exposed = append(exposed, s)
		found.isUnsettled = found.isUnsettled || standing.IsUnsettled()
		switch {
		case n.noticeLocked(id).IsBeingRepaired():
		case standing.IsShort(s.Config.Replicas):
			n.markShort(run, s, standing, now)
		case standing.HasSurplus() && !run.explainsSurplus(s, standing):
			found.warnings = append(found.warnings, bus.NodeFault{
				Code: condition.ReplicaSurplus,
				What: "its replica of " + id + " has messages that both others lack: " + standing.String(), Next: deepCheckCommand,
			})
		}
		if slices.ContainsFunc(standing.Peers, func(p doubt.Peer) bool { return !p.IsTrusted && p.HasFewer >= doubt.Certain }) {
			run.hadLoss[id] = true
		}
	}
	maps.DeleteFunc(run.hadLoss, func(id string, _ bool) bool { return found.standings[id].AreAllEqual() || run.isGone(id) })
	run.leads.Observe(n.cfg.Node, exposed)
	return found
}

func (n *Node) markShort(run *doubtRun, s doubt.Stream, standing doubt.Standing, now time.Time) {
	if !run.Suspects[s.ID()].IsShort() {
		n.cfg.Log.Warn("this node's replica of a stream is short", "stream", s.ID(), "found", standing.String())
	}
	run.MarkShort(s, standing.Lacking(), now)
}

// explainsSurplus reports whether healthy replicas can have left this node with more messages than both others.
func (r *doubtRun) explainsSurplus(s doubt.Stream, standing doubt.Standing) bool {
	if r.hadLoss[s.ID()] { // the loss may have spread since, and the extra messages may be the last copy
		return false
	}
	if s.HasInterestRetention() {
		// A server that replays its log keeps messages again that no consumer wanted at their time.
		return s.Created.Before(r.connectedAt) && r.differing[s.ID()].Sub(r.connectedAt) < replayTime
	}
	return s.Config.AllowTTL || standing.HasOnlyOlderMessages()
}

// finishReturnLocked ends the comparison that follows an absence, once each replica is known to be whole, or is in doubt.
func (n *Node) finishReturnLocked(run *doubtRun, now time.Time) {
	if !run.back.At.Equal(n.doubts.returnedAt) {
		run.back = doubt.Return{At: n.doubts.returnedAt}
	}
	if !n.doubts.isComparing() {
		return
	}
	reporting := 0
	for _, p := range n.allNodes {
		if p.Node != n.cfg.Node && now.Sub(p.lastSeen) < reportTTL {
			reporting++
		}
	}
	// The first round may still show what the server knew before the absence.
	isCompared := !n.rounds.completeAt[0].Before(run.back.At)
	for key, r := range n.doubts.replicas {
		_, isSuspect := run.Suspects[r.ID]
		if isSuspect || r.Created.After(run.back.At) {
			continue
		}
		expiry := run.streams[r.ID].Config.Expiry
		others := min(r.Replicas, stream.Replicas, reporting+1) - 1
		isCompared = run.back.IsCompared(key, n.standingLocked(key, r.ID, expiry, now), others, expiry) && isCompared
	}
	if isCompared || run.back.IsOverdue(now) {
		n.doubts.comparedAt = run.back.At
	}
}
