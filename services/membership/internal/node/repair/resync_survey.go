package repair

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file compares the message counts of this node's replicas with those on the other nodes. A replica that
// is missing messages becomes a suspect, which package suspect then decides how to repair.

// replayTime is how long after a server starts it may still gain extra messages by replaying its Raft log.
const replayTime = time.Minute

// differingStreamsLocked returns the streams whose local replica has different message counts from a peer's.
// It maps each stream ID to when the difference began. previous is the result of the last call.
//
// A difference may only be due to message expiry. Ruling that out needs the stream's configuration, which is
// too large to fetch for every stream, so the caller fetches it for the streams returned here.
func (m *Manager) differingStreamsLocked(previous map[string]time.Time, now time.Time) map[string]time.Time {
	differing := map[string]time.Time{}
	for key, replica := range m.resync.replicas {
		comparison := m.compareWithPeersLocked(key, replica.ID, suspect.Expiry{}, now)
		since, differedBefore := previous[replica.ID]

		switch {
		case len(comparison.Local) == 0:
			// This node has no recent counts for the replica, so stop tracking it.
			delete(m.resync.replicas, key)
		case comparison.Differs(), differedBefore && comparison.HasUnknownPeer():
			// An earlier difference still counts while a peer can't be compared, as during an election.
			differing[replica.ID] = cmp.Or(since, now)
		}
	}
	return differing
}

// compareWithPeersLocked compares the recent message counts of a local replica with those of its peers.
func (m *Manager) compareWithPeersLocked(key, streamID string, expiry suspect.Expiry, now time.Time) suspect.Comparison {
	isTrusted := func(node string) bool { return m.isReplicaTrustedLocked(node, streamID) }
	return suspect.Compare(m.cfg.Node, m.counts.Of(key, now), expiry, isTrusted)
}

// isReplicaTrustedLocked reports whether another node's replica of a stream has no known problem. A replica isn't
// trusted if it is corrupt or reported as a suspect, or if its node has forgotten consumers, or started with an empty
// disk and may still be missing messages. Neither of the last two affects room streams.
func (m *Manager) isReplicaTrustedLocked(node, streamID string) bool {
	hasDoubts := m.recovery.peers[node].EmptyStart.HasDoubts || slices.Contains(m.assignments().LackingPeers, node)
	mayBeIncomplete := hasDoubts && !suspect.IsRoomStream(streamID)
	return !mayBeIncomplete && !slices.Contains(m.unfitToLeadLocked(node), streamID)
}

// checkDifferencesLocked compares the local replicas' message counts with the peers', for the streams that are suspect
// (possibly missing messages), differ, or recently differed. It marks a local replica as a suspect if it is missing
// messages, and returns a warning if it has unexplained extra messages. It doesn't decide on repairs.
func (m *Manager) checkDifferencesLocked(monitor *suspectMonitor, now time.Time) (findings comparisonFindings) {
	findings.comparisons = map[string]suspect.Comparison{}
	var checked []suspect.Stream
	for _, id := range monitor.watchedStreams() {
		s, wasFetched := monitor.streams[id]
		if !wasFetched { // the stream's settings aren't known yet
			continue
		}

		comparison := m.compareWithPeersLocked(s.Key(), id, s.Config.Expiry, now)
		comparison.HadForgottenConsumers = m.assignments().HasLacked && s.HasInterestRetention()
		findings.comparisons[id] = comparison
		checked = append(checked, s)
		findings.isUnsettled = findings.isUnsettled || comparison.IsUnsettled()

		switch {
		case m.noticeLocked(id).IsBeingRepaired():
			// The replica is corrupt, and is already being repaired for that reason.
		case comparison.IsMissingMessages(s.Config.Replicas):
			m.markMissingMessages(monitor, s, comparison, now)
		case comparison.HasSurplus() && !monitor.explainsSurplus(s, comparison):
			findings.warnings = append(findings.warnings, bus.NodeFault{
				Code: condition.ReplicaSurplus,
				What: "its replica of " + id + " has messages that both others lack: " + comparison.String(),
				Next: reporting.DeepCheckCommand,
			})
		}

		// Remember if a corrupt or suspect peer certainly has fewer messages. The loss may spread to the other peer,
		// and the local surplus must then not be dismissed as harmless.
		if slices.ContainsFunc(comparison.Peers, func(p suspect.Peer) bool {
			return !p.IsTrusted && p.HasFewer >= suspect.Certain
		}) {
			monitor.peerHadLoss[id] = true
		}
	}

	// Forget a loss once all replicas are equal again, or the stream is deleted.
	maps.DeleteFunc(monitor.peerHadLoss, func(id string, _ bool) bool {
		return findings.comparisons[id].AreAllEqual() || monitor.isUnlisted(id)
	})

	// Track consumer leaders, because a consumer led by an incomplete replica may skip messages.
	monitor.skipDetector.Observe(m.cfg.Node, checked)
	return findings
}

// markMissingMessages records that the local replica of s is missing messages, and logs it the first time.
func (m *Manager) markMissingMessages(monitor *suspectMonitor, s suspect.Stream, comparison suspect.Comparison, now time.Time) {
	if !monitor.Suspects[s.ID()].HasConfirmedLoss() {
		m.cfg.Log.Warn("this node's replica of a stream is short", "stream", s.ID(), "found", comparison.String())
	}
	monitor.MarkMissingMessages(s, comparison.MissingRange(), now)
}

// explainsSurplus reports whether there is a harmless explanation for the local replica of s having more
// messages than both peers.
func (m *suspectMonitor) explainsSurplus(s suspect.Stream, comparison suspect.Comparison) bool {
	// If one peer lost messages, the loss may have spread to the other. Ours may then be the last copy.
	if m.peerHadLoss[s.ID()] {
		return false
	}

	// When a restarted server replays its log, it keeps messages that were originally dropped because no consumer
	// wanted them. That explains a difference in a stream from before the restart (m.connectedAt), if the difference
	// began soon after it.
	if s.HasInterestRetention() {
		return s.Created.Before(m.connectedAt) && m.differingSince[s.ID()].Sub(m.connectedAt) < replayTime
	}

	// The peers may have removed the messages because of a TTL or a stream limit.
	return s.Config.AllowTTL || comparison.HasOnlyOlderMessages()
}

// updateRejoinCheckLocked advances the check that runs after any node rejoins the cluster, because replicas can lose
// messages during an outage. The check compares the message counts of every local replica with those of its peers, over
// many calls. It finishes when each replica has a result, or when it times out.
//
// A check is identified by the time of its rejoin. m.resync.rejoinedAt is the latest rejoin, monitor.rejoin.At is the
// one being checked, and m.resync.comparedRejoinAt is the last one whose check has finished.
func (m *Manager) updateRejoinCheckLocked(monitor *suspectMonitor, now time.Time) {
	// Start over if a node has rejoined since the last call.
	if !monitor.rejoin.At.Equal(m.resync.rejoinedAt) {
		monitor.rejoin = suspect.RejoinCheck{At: m.resync.rejoinedAt}
	}
	if !m.resync.isComparing() { // the check for this rejoin has finished
		return
	}

	livePeers := 0
	for _, p := range m.allNodes {
		if p.Node != m.cfg.Node && now.Sub(p.LastSeen) < reporting.TTL {
			livePeers++
		}
	}

	// This node counts all its replicas in rounds, and the first round after the rejoin may be stale. So require two:
	// completeAt[0], the start of the older of the last two rounds, must not be before the rejoin.
	allCompared := !m.rounds.completeAt[0].Before(monitor.rejoin.At)
	for key, replica := range m.resync.replicas {
		// Skip a replica that is already known to be in question, or that was created after the outage.
		_, isSuspect := monitor.Suspects[replica.ID]
		if isSuspect || replica.Created.After(monitor.rejoin.At) {
			continue
		}

		expiry := monitor.streams[replica.ID].Config.Expiry

		// Expect counts from the stream's other replicas, but from at most two, and from no more than there are live
		// peers. The three limits each include this node, hence the -1.
		peerReplicas := min(replica.Replicas, stream.Replicas, livePeers+1) - 1

		// IsCompared also records the replica's progress, so call it even if allCompared is already false.
		comparison := m.compareWithPeersLocked(key, replica.ID, expiry, now)
		if !monitor.rejoin.IsCompared(key, comparison, peerReplicas, expiry) {
			allCompared = false
		}
	}

	if allCompared || monitor.rejoin.HasTimedOut(now) {
		m.resync.comparedRejoinAt = monitor.rejoin.At // marks the check as finished
	}
}
