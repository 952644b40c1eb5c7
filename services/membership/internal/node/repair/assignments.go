package repair

import (
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/assignments"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file carries out what package assignments decides about a server that has forgotten consumers or streams.

func (m *Manager) assignments() assignments.Status {
	if m.cfg.Assignments == nil {
		return assignments.Status{}
	}
	return m.cfg.Assignments()
}

// RestartBlocker returns why the local server must not restart automatically to get its consumers back, or "" if it may.
func (m *Manager) RestartBlocker() string {
	m.mu.Lock()
	defer m.mu.Unlock()

	switch {
	case !m.cfg.CanRestartServer:
		return "it cannot restart its server by itself"
	case m.hasOnlyCopyInMemory:
		return "a restart would lose a memory stream with one replica"
	}
	return ""
}

// metadataRestart stands for the restart that gets assignments back, in place of a stream's name. No stream has this name.
const metadataRestart = "*"

// planMetadataRestartLocked adds the restart that gets forgotten assignments back to m.recovery.restartNeeds, if it is
// due, and tells the store check about the loss.
func (m *Manager) planMetadataRestartLocked(orders *storecheck.Orders) {
	status := m.assignments()
	orders.LacksAssignments = status.Lacks
	if status.RestartID != 0 {
		reason := restartReason{metadataRestart, storecheck.ActionRestart, status.RestartID}
		m.recovery.restartNeeds = append(m.recovery.restartNeeds, restartNeed{restartReason: reason, needsPermit: true})
	}
}

// doubtsAboutAssignments returns the status that keeps the other nodes from restarting while this one's assignments are
// in doubt, or nil. It has no time limit, because a node that returns while this one leads would lose them too.
func doubtsAboutAssignments(status assignments.Status) *suspect.Status {
	if status.Fault.Code == "" {
		return nil
	}
	return &suspect.Status{What: status.Fault.What, Next: status.Fault.Next, BlocksRestarts: true}
}

// endangeredStreamsLocked returns the IDs of the application streams to watch because the server lacks consumers. It
// mustn't lead the interest streams among them: it would have all replicas delete messages that those consumers need.
func (m *Manager) endangeredStreamsLocked() (ids []string) {
	if !m.assignments().Lacks {
		return nil
	}
	for _, replica := range m.resync.replicas {
		if !suspect.IsRoomStream(replica.ID) {
			ids = append(ids, replica.ID)
		}
	}
	return ids
}
