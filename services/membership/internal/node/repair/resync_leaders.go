package repair

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file gives up leadership of application streams, and their consumers, if the local replica is a suspect or a
// peer has more messages. The server can't decline an election, so this only shortens the time in which a consumer can
// skip messages. For rooms, see stepDownDamaged and protectConsumers.

// stepDownSuspects hands over leadership of the application streams and consumers that this node leads with a replica
// that may be missing messages. It tries every account, and returns the last error.
func (m *Manager) stepDownSuspects(ctx context.Context, monitor *suspectMonitor) (lastErr error) {
	for account, handovers := range m.planHandovers(monitor) {
		if err := m.handOver(ctx, account, handovers); err != nil {
			m.cfg.Log.Error("this node leads what may lack messages, and cannot step down", "account", account, "err", err)
			lastErr = err
			continue
		}
		m.cfg.Log.Warn("this node steps down as the leader of what may lack messages", "account", account, "groups", len(handovers))
	}
	return lastErr
}

// chooseSuccessorsLocked returns the nodes that should lead stream s instead of this one, whose replica may be missing
// messages. Those are the peers whose replica has no known problem, best first.
func (m *Manager) chooseSuccessorsLocked(s suspect.Stream, comparison suspect.Comparison) []string {
	nodes := slices.DeleteFunc(s.Group.PeerNames(), func(node string) bool {
		// Skip a peer that is still copying messages. Raft may call it current, but it can't win the election, and each
		// attempt would interrupt its copy.
		isCopying := !m.canPeerLeadLocked(node, s.ID()) || comparison.IsCatchingUp(node)
		return node == m.cfg.Node || isCopying || !m.isReplicaTrustedLocked(node, s.ID())
	})
	comparison.SortFullestFirst(nodes)
	return nodes
}

// planHandovers returns, by account, the step-down requests for the application streams and consumers that this node
// leads but shouldn't, because its replica may be missing messages. Each request names the best successor that has
// caught up in that Raft group. A group without such a successor is left out.
func (m *Manager) planHandovers(monitor *suspectMonitor) map[bus.AppAccount][]handover {
	m.mu.Lock()
	defer m.mu.Unlock()

	byAccount := map[bus.AppAccount][]handover{}
	for id, successors := range m.resync.successors { // each list is sorted best first
		s := monitor.streams[id]
		addIfLeading := func(subject string, group suspect.Group) {
			i := slices.IndexFunc(successors, group.IsCurrent)
			if s.Account != "" && group.Leader == m.cfg.Node && i >= 0 { // Account is empty for unibus's own streams
				byAccount[s.Account] = append(byAccount[s.Account], handover{subject, successors[i]})
			}
		}

		for _, c := range s.Consumers {
			addIfLeading(consumerStepDownPrefix+s.Name+"."+c.Name, c.Group)
		}
		addIfLeading(streamStepDownPrefix+s.Name, s.Group)
	}
	return byAccount
}
