package repair

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/node/suspect"
)

// reportTimeout is the age after which the store check's report shows that the check has stopped running.
const reportTimeout = 2 * time.Minute

// readStoreReport loads the background store check's report into m.storeReport, and flags it if the check seems to have
// stopped. started is when this process began to watch for the report.
func (m *Manager) readStoreReport(started time.Time) {
	if m.cfg.StoreReport == "" {
		return
	}

	report, checkedAt, _ := storecheck.ReadReport(m.cfg.StoreReport) // an unreadable report shows up as too old
	now := m.cfg.Now()
	if now.Sub(started) > reportTimeout && now.Sub(checkedAt) > reportTimeout {
		report.Problem = "the background check does not run"
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.storeReport = report
}

// storeWarnings turns the report of a node's store check into warnings for operators: corrupt replicas, their effect on
// consumers, and files that can't be checked.
func storeWarnings(node string, report storecheck.Report) (warnings []bus.NodeFault) {
	for _, notice := range report.Notices[:min(len(report.Notices), reporting.MaxNotices)] {
		if notice.State == storecheck.StateUnrepaired {
			warnings = append(warnings, unrepairedWarning(node, notice))
			continue
		}

		warnings = append(warnings, bus.NodeFault{
			Code: condition.ReplicaDamaged, What: describeNotice(notice), Next: reporting.RefillCommand(node, notice.Stream),
		})
		if notice.RewoundConsumers != "" {
			warnings = append(warnings, bus.NodeFault{
				Code: condition.ConsumerRewound,
				What: fmt.Sprintf("in %s, consumers with one replica get all messages again: %s", notice.Stream, notice.RewoundConsumers),
				Next: reporting.AccountsHelpCommand,
			})
		}
		if notice.Skipped != "" {
			warnings = append(warnings, bus.NodeFault{
				Code: condition.ConsumerSkipped,
				What: fmt.Sprintf("in %s, %s", notice.Stream, notice.Skipped),
				Next: bus.Command("unibusctl history %s", strings.TrimPrefix(notice.Stream, protocol.RoomStream(""))),
			})
		}
	}

	if more := len(report.Notices) - reporting.MaxNotices; more > 0 {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.ReplicaDamaged,
			What: fmt.Sprintf("%d more of its replicas are damaged", more),
			Next: bus.Command("unibusctl cluster refill %s --anyway", node),
		})
	}

	if report.Problem != "" {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.StoreUnchecked,
			What: "its store is not checked for damage: " + report.Problem,
			Next: "systemctl status unibus-store unibus-nats, on " + node,
		})
	}
	return warnings
}

// describeNotice returns the text of the warning about a local replica that was found corrupt, or took part in the
// recovery of a corrupt stream. The text includes the state of the repair.
func describeNotice(notice storecheck.DamageNotice) string {
	state := "was damaged, and is replaced" // the usual case: its files were moved aside
	switch {
	case notice.State == storecheck.StateInUse: // the server still runs on the corrupt files
		state = "is damaged"
	case notice.ChosenAsSource: // no node had a better copy, so the others copied this one
		state = "was suspected of damage, but was the best one, and the nodes have recovered the stream from it"
	case notice.State == storecheck.StateRestored: // the corrupt files were moved aside, and later moved back into use
		state = "is damaged, and was put back"
	// This replica was intact but lacked confirmed messages, so it must copy the stream from a damaged leader. Its own
	// files were backed up first.
	case notice.Preserved:
		state = "follows a suspected one, and its former files are kept"
	}
	return fmt.Sprintf("its replica of %s %s: %s", notice.Stream, state, notice.What)
}

// DamagedReplicas returns the number of this node's replicas that have a damage notice or differ from their peers. A
// notice counts until an operator clears it. Only some application replicas are included: see blocksReadiness.
func (m *Manager) DamagedReplicas() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.countDamagedLocked(m.cfg.Node, blocksReadiness)
}

// CountDamaged returns the number of a node's replicas that are damaged or differ from their peers. Unlike
// DamagedReplicas, it counts every notice.
func (m *Manager) CountDamaged(node string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.countDamagedLocked(node, func(storecheck.DamageNotice) bool { return true })
}

// countDamagedLocked returns the number of a node's replicas that have a damage notice matching shouldCount, or that
// differ from their peers in a way that indicates damage.
func (m *Manager) countDamagedLocked(node string, shouldCount func(storecheck.DamageNotice) bool) int {
	streams := map[string]bool{}
	for _, notice := range m.noticesLocked(node) {
		if shouldCount(notice) {
			streams[notice.Stream] = true
		}
	}
	for _, difference := range m.differences {
		if affectsNode(difference, node) && indicatesDamage(difference) {
			streams[difference.Stream] = true
		}
	}
	return len(streams)
}

// noticesLocked returns a node's damage notices, from the local store check or from the peer's last stats.
func (m *Manager) noticesLocked(node string) []storecheck.DamageNotice {
	if node == m.cfg.Node {
		return m.storeReport.Notices
	}
	if stats := m.stats[node]; stats != nil {
		return stats.Damage
	}
	return nil
}

// damagedStreamsLocked returns the streams whose replica on node is corrupt or differs from the others in a way that
// indicates damage, so that no other replica may catch up from it. For a peer, it also includes the replicas that the
// peer reports as possibly missing messages. The result may contain duplicates.
func (m *Manager) damagedStreamsLocked(node string) (streams []string) {
	for _, notice := range m.noticesLocked(node) {
		if notice.UsesDamagedFiles() {
			streams = append(streams, notice.Stream)
		}
	}
	for _, difference := range m.differences {
		if difference.Node == node && indicatesDamage(difference) {
			streams = append(streams, difference.Stream)
		}
	}

	streams = append(streams, m.recovery.peers[node].Doubted...) // Doubted: the replicas that may be missing messages
	return streams
}

// healthyPeerLocked returns the name of a live peer whose replica of the named stream isn't known to be damaged, or ""
// if there is none. The caller must hold mu.
func (m *Manager) healthyPeerLocked(name string) string {
	for _, p := range m.allNodes {
		isLive := p.Node != m.cfg.Node && m.isReportingLocked(p.Node)
		if isLive && m.canPeerLeadLocked(p.Node, name) && !slices.Contains(m.damagedStreamsLocked(p.Node), name) {
			return p.Node
		}
	}
	return ""
}

func (m *Manager) isReportingLocked(node string) bool {
	return slices.ContainsFunc(m.allNodes, func(p NodeStatus) bool { return p.Node == node && m.cfg.Now().Sub(p.LastSeen) < reporting.TTL })
}

// canPeerLeadLocked reports whether a peer's replica of the named stream is in a state to take over. A peer reports the
// status of only some of its replicas, and one that it doesn't mention is taken to be good.
func (m *Manager) canPeerLeadLocked(node, name string) bool {
	status, hasStatus := m.recovery.peers[node].Copies[name]
	return !hasStatus || status.State == replicaGood
}

// successors returns the node that should lead each of unibus's own streams whose local replica is corrupt or missing
// messages. The value is "" if no peer is suitable.
func (m *Manager) successors() map[string]string {
	successorByStream := map[string]string{}
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, name := range m.damagedStreamsLocked(m.cfg.Node) {
		if !storecheck.IsAccountStream(name) { // stepDownInAccounts handles application streams
			successorByStream[name] = m.healthyPeerLocked(name)
		}
	}

	// Add the rooms whose replica is being resynced because it is missing messages. Each has a list of candidates, best
	// first.
	for name, nodes := range m.resync.successors {
		if suspect.IsRoomStream(name) {
			// Take the best candidate that is reporting, or else the best one.
			successorByStream[name] = nodes[max(0, slices.IndexFunc(nodes, m.isReportingLocked))]
		}
	}
	return successorByStream
}

// stepDownDamaged makes this node give up leadership of each of unibus's own streams whose local replica is damaged.
// This keeps the damage from spreading, because followers catch up only from the leader. The server can't decline the
// next election, so the call must be repeated until the replica is replaced.
func (m *Manager) stepDownDamaged(ctx context.Context) {
	successors := m.successors()
	if len(successors) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()
	jsz, err := m.cfg.Monitor.JszStreams(ctx)
	if err != nil {
		return // the node's health check reports an unresponsive server
	}

	for _, account := range jsz.Accounts {
		// Use the connection to the stream's NATS account: that of the rooms, or that of unibus's own records.
		nc := m.cfg.Rooms
		if account.Name == reporting.ControlAccount {
			nc = m.cfg.Conn
		}

		for _, s := range account.Streams {
			successor := successors[s.Name]
			if successor == "" || s.Cluster.Leader != m.cfg.Node { // no suitable successor, or this node isn't the leader
				continue
			}
			err := streamHandover(s.Name, successor).request(ctx, nc)
			m.logStepDown(s.Name, successor, err)
		}
	}
}

// watchStore drives the repair of corrupt replicas, until ctx is canceled. It works with the store check, a separate
// process that verifies the server's files and carries out repairs.
func (m *Manager) watchStore(ctx context.Context) {
	for watchingSince := m.cfg.Now(); ; {
		passBeganAt := time.Now()
		interval := reporting.CheckInterval

		// Learn which replicas the store check has found corrupt, and stop leading those streams.
		m.readStoreReport(watchingSince)
		m.stepDownDamaged(ctx)

		// Plan the repairs with the other nodes, and write orders for the store check. The result is true while any
		// node has a damaged or stalled stream, in which case the next pass comes sooner.
		if m.recoverStreams(ctx) {
			interval = recoveryInterval
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(passBeganAt, interval):
		}
	}
}
