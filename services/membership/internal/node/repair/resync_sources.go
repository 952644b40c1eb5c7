package repair

import (
	"slices"

	"unibus.internal/services/membership/internal/node/suspect"
)

// This file makes a resync wait until its sources have verified their checksums. Equal counts don't rule out a corrupt
// message, which the copy would lose. A node that reports a suspect thereby asks its peers to verify that stream, and
// they list it in their own reports once they have found it intact.

// streamsToVerifyLocked returns the sorted IDs of the streams that other nodes may want to copy from this one.
func (m *Manager) streamsToVerifyLocked() (ids []string) {
	for node, report := range m.recovery.peers {
		if node != m.cfg.Node {
			ids = append(ids, report.Doubted...)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// addVerifiedLocked adds to a health report which of those streams the store check has found intact.
func (m *Manager) addVerifiedLocked(report *Report) {
	report.Verifies = report.Recovers && m.storeReport.Problem == ""
	report.Verified = m.storeReport.Verified
}

// awaitsVerificationLocked reports whether a peer has yet to verify its replica of the stream id, which is a suspect
// here. It doesn't wait for a peer that can't do that, or whose replica is known to be unfit.
func (m *Manager) awaitsVerificationLocked(id string, comparison suspect.Comparison) bool {
	if slices.Index(m.resync.suspectIDs, id) >= maxReportedSuspects { // the peers weren't told about it
		return false
	}
	return slices.ContainsFunc(comparison.Peers, func(p suspect.Peer) bool {
		report := m.recovery.peers[p.Node]
		return p.IsTrusted && report.Verifies && !slices.Contains(report.Verified, id)
	})
}

// mayLackMessages reports whether either peer seems to have more messages than one of the named local replicas.
func (f comparisonFindings) mayLackMessages(ids []string) bool {
	hasMore := func(p suspect.Peer) bool { return p.HasMore >= suspect.Likely }
	return slices.ContainsFunc(ids, func(id string) bool { return slices.ContainsFunc(f.comparisons[id].Peers, hasMore) })
}
