package repair

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file receives what the node learns about itself and the cluster.

// NodeStatus is what the repairs need to know from a node's last health report.
type NodeStatus struct {
	Node      string
	LastSeen  time.Time // when the report arrived, by this node's clock
	IsServing bool      // the node is healthy, ready and in service
}

// SetNodes replaces the status of all nodes, this one included. nodes must be sorted by name.
func (m *Manager) SetNodes(nodes []NodeStatus) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.allNodes = nodes
}

// ForgetNode drops the stats and message counts of a node that has been removed from the cluster.
func (m *Manager) ForgetNode(node string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.stats, node)
	m.counts.Forget(node)
}

// SetOutOfServiceFor records the condition for which this node has left service, or "" while it serves. If that is a
// repair restart, the orders stay in force while the server stops.
func (m *Manager) SetOutOfServiceFor(code bus.FaultCode) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.outOfServiceFor = code
}

// SetHasOnlyCopyInMemory records whether a restart of the server would lose a memory stream with one replica.
func (m *Manager) SetHasOnlyCopyInMemory(hasOnlyCopy bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hasOnlyCopyInMemory = hasOnlyCopy
}

// RecordCounts stores the message counts that a peer has published on its stats subject. It returns false if data is
// some other kind of message.
func (m *Manager) RecordCounts(data []byte) bool {
	return m.recordRound(data) || m.recordAccountCounts(data)
}

// RecordPeerReport stores what a peer's health report says about its replicas.
func (m *Manager) RecordPeerReport(node string, r Report) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.recovery.peers[node] = peerReport{r, m.cfg.Now()}
}

// RecordStalled saves those of an account's faults that show a stream which the local server can't bring up by itself,
// because it is waiting for messages or a write has failed.
func (m *Manager) RecordStalled(account string, faults []sys.StoreFault) {
	faults = slices.DeleteFunc(slices.Clone(faults), func(f sys.StoreFault) bool {
		// A failed write in reporting.ControlAccount (the control plane) is handled elsewhere, as a fault of the whole
		// node.
		hasFailed := f.Kind == sys.FaultWriteFailed && account != reporting.ControlAccount
		isStalled := f.Kind == sys.FaultCopying || hasFailed
		return f.Stream == "" || !isStalled
	})

	m.mu.Lock()
	defer m.mu.Unlock()
	m.recovery.stalled[account] = faults
}

// RecordRejoin starts a comparison of all replicas, because this node or another has been down.
func (m *Manager) RecordRejoin() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.resync.rejoinedAt = m.cfg.Now()
	wake(m.roundDue)
}
