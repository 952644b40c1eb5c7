package node

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
	"unibus.internal/services/membership/internal/suspect"
)

// This file tells operators about the replicas in doubt, and about the consumers that they have led.

// resyncWarningsLocked returns the state of the repair, followed by the streams and consumers concerned.
func (n *Node) resyncWarningsLocked() (warnings []bus.NodeFault) {
	result := n.resyncResultLocked()
	if s := result.Status; s != nil && s.IsWarning {
		warnings = append(warnings, bus.NodeFault{Code: condition.ReplicaIncomplete, What: s.What, Next: s.Next})
	}
	return append(warnings, result.warnings...)
}

// missingMessageWarningsLocked names the replicas whose counts have shown a loss.
func (n *Node) missingMessageWarningsLocked(run *suspectMonitor, standings map[string]suspect.Comparison, status *suspect.Status) (warnings []bus.NodeFault) {
	for _, id := range slices.Sorted(maps.Keys(run.Suspects)) {
		s := run.Suspects[id]
		hasWarning := slices.ContainsFunc(n.differences, func(d replica.Difference) bool { return d.Stream == id && d.Node == n.cfg.Node })
		if !s.HasConfirmedLoss() || len(standings[id].Peers) == 0 || hasWarning {
			continue
		}
		w := bus.NodeFault{
			Code: condition.ReplicaIncomplete, What: "its replica of " + id + " differs from the others: " + standings[id].String(), Next: status.Next,
		}
		if s.Config.Replicas < stream.Replicas {
			w.What = "its replica of " + id + " differs from the other: " + standings[id].String()
			w.Next = accountsHelpCommand
		}
		warnings = append(warnings, w)
	}
	return limitWarnings(warnings)
}

func skipWarnings(node string, skips []storecheck.Skip) (warnings []bus.NodeFault) {
	for _, s := range skips {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.ConsumerSkipped,
			What: fmt.Sprintf("consumer %s of %s may have skipped messages from %d to %d, because a short replica led it",
				s.Consumer, s.Stream, s.First, s.Last),
			Next: "to get them again: " + accountsHelpCommand + "; then, to end this warning: " + suspect.RefillCommand(node),
		})
	}
	return warnings
}

// recordSkips remembers the consumers that a short replica has led past messages that it may lack.
func (n *Node) recordSkips(run *suspectMonitor, now time.Time) {
	isCleared := func(s storecheck.Skip) bool { return !s.FoundAt.After(run.store.SkipsClearedAt) }
	run.skips = slices.DeleteFunc(slices.Clone(run.skips), isCleared)
	for _, s := range run.Suspects {
		for _, skip := range run.skipDetector.NewSkips(s, now) {
			n.cfg.Log.Error("a consumer may have skipped messages, because a short replica led it",
				"stream", skip.Stream, "consumer", skip.Consumer, "first", skip.First, "last", skip.Last)
			run.skips = storecheck.AddSkip(run.skips, skip)
		}
	}
}

func (n *Node) logResyncStatus(was, is *suspect.Status) {
	wasWarning := was != nil && was.IsWarning
	switch {
	case is == nil && wasWarning:
		n.cfg.Log.Info("this node's replicas are whole")
	case is != nil && is.IsWarning && (!wasWarning || *was != *is):
		n.cfg.Log.Warn("this node's replicas may lack messages", "state", is.What, "next", is.Next)
	}
}

// isHandledByResyncLocked reports whether a difference is that of a room whose node compares or repairs it, and so needs no operator yet.
func (n *Node) isHandledByResyncLocked(d replica.Difference) bool {
	if n.resync.isComparing() && suspect.IsRoomStream(d.Stream) && !d.Lags {
		return true
	}
	if d.Node == n.cfg.Node {
		return n.resync.isResyncing() && slices.Contains(n.resync.suspectIDs, d.Stream)
	}
	report := n.recovery.peers[d.Node]
	return report.IsRepairing && slices.Contains(report.Doubted, d.Stream)
}
