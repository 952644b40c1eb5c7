package repair

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file tells operators about the replicas that may be missing messages, and about the consumers that those have
// led.

// resyncWarningsLocked returns a warning with the state of the resync, followed by warnings about the affected streams
// and consumers.
func (m *Manager) resyncWarningsLocked() (warnings []bus.NodeFault) {
	result := m.resyncResultLocked()
	if s := result.Status; s != nil && s.IsWarning {
		warnings = append(warnings, bus.NodeFault{Code: condition.ReplicaIncomplete, What: s.What, Next: s.Next})
	}
	return append(warnings, result.warnings...)
}

// missingMessageWarningsLocked returns a warning for each local replica that its message counts prove to be missing
// messages. comparisons holds those counts by stream ID. It skips a replica that the slower, periodic comparison
// (m.differences) already warns about. status supplies the suggested command.
func (m *Manager) missingMessageWarningsLocked(
	monitor *suspectMonitor, comparisons map[string]suspect.Comparison, status *suspect.Status,
) (warnings []bus.NodeFault) {
	for _, id := range slices.Sorted(maps.Keys(monitor.Suspects)) {
		s := monitor.Suspects[id]
		hasWarning := slices.ContainsFunc(m.differences, func(d replica.Difference) bool {
			return d.Stream == id && d.Node == m.cfg.Node
		})
		if !s.HasConfirmedLoss() || len(comparisons[id].Peers) == 0 || hasWarning {
			continue
		}

		warning := bus.NodeFault{
			Code: condition.ReplicaIncomplete,
			What: "its replica of " + id + " differs from the others: " + comparisons[id].String(),
			Next: status.Next,
		}
		if s.Config.Replicas < stream.Replicas { // there is only one peer, and no automatic repair
			warning.What = "its replica of " + id + " differs from the other: " + comparisons[id].String()
			warning.Next = reporting.AccountsHelpCommand
		}
		warnings = append(warnings, warning)
	}
	return reporting.LimitWarnings(warnings) // summarizes all but the first few
}

// skipWarnings returns a warning for each consumer that may have skipped messages because node led it while its replica
// of the stream was missing messages ("short").
func skipWarnings(node string, skips []storecheck.Skip) (warnings []bus.NodeFault) {
	for _, s := range skips {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.ConsumerSkipped,
			What: fmt.Sprintf("consumer %s of %s may have skipped messages from %d to %d, because a short replica led it",
				s.Consumer, s.Stream, s.First, s.Last),
			Next: "to get them again: " + reporting.AccountsHelpCommand + "; then, to end this warning: " + suspect.RefillCommand(node),
		})
	}
	return warnings
}

// recordSkips logs and remembers the consumers that may have skipped messages because a local replica with missing
// messages led them. It forgets those that an operator has cleared.
func (m *Manager) recordSkips(monitor *suspectMonitor, now time.Time) {
	isCleared := func(s storecheck.Skip) bool { return !s.FoundAt.After(monitor.storeState.SkipsClearedAt) }
	monitor.skips = slices.DeleteFunc(slices.Clone(monitor.skips), isCleared)

	for _, s := range monitor.Suspects {
		for _, skip := range monitor.skipDetector.NewSkips(s, now) {
			m.cfg.Log.Error("a consumer may have skipped messages, because a short replica led it",
				"stream", skip.Stream, "consumer", skip.Consumer, "first", skip.First, "last", skip.Last)
			monitor.skips = storecheck.AddSkip(monitor.skips, skip)
		}
	}
}

// logResyncStatus logs when the warning about this node's suspect replicas appears, changes or clears. Either status
// may be nil.
func (m *Manager) logResyncStatus(previous, current *suspect.Status) {
	wasWarning := previous != nil && previous.IsWarning
	switch {
	case current == nil && wasWarning:
		m.cfg.Log.Info("this node's replicas are whole")
	case current != nil && current.IsWarning && (!wasWarning || *previous != *current):
		m.cfg.Log.Warn("this node's replicas may lack messages", "state", current.What, "next", current.Next)
	}
}

// isHandledByResyncLocked reports whether a warning about a difference between replicas should be held back, because
// the automatic repair of missing messages (resync) is dealing with it.
func (m *Manager) isHandledByResyncLocked(d replica.Difference) bool {
	// After a node has rejoined, a closer comparison of the rooms is running, which will start a resync if messages are
	// missing. A replica that merely lags behind (Lags) isn't a case for a resync, so its warning isn't held back here.
	if m.resync.isComparing() && suspect.IsRoomStream(d.Stream) && !d.Lags {
		return true
	}

	// Otherwise, the node that is missing messages (d.Node) must be resyncing this very stream.
	if d.Node == m.cfg.Node {
		return m.resync.isResyncing() && slices.Contains(m.resync.suspectIDs, d.Stream)
	}

	// A peer sends the same two facts in its health report, as IsRepairing and Doubted.
	report := m.recovery.peers[d.Node]
	return report.IsRepairing && slices.Contains(report.Doubted, d.Stream)
}
