package repair

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file tracks the server restarts that the store check needs to carry out its orders. Package node decides when
// a restart is safe, and performs it.

const (
	// StopTimeout limits the command that stops the server. It is longer than a stop takes, because that command kills
	// the server after 2 s.
	StopTimeout = 20 * time.Second
	// markGrace is how long the node waits for an operator who has marked a replica to restart the
	// server, before it does so itself.
	markGrace = time.Minute
	// repeatRestartAfter is the time after which a restart without a permit may be repeated. A restart with a
	// permit is never repeated, because a disk that fails again needs an operator.
	repeatRestartAfter = 10 * time.Minute
)

// restartReason identifies the order that the server restarts for, so that a restart that hasn't helped isn't repeated.
type restartReason struct {
	stream string
	action storecheck.Action
	since  int64 // when the notice was created, in Unix nanoseconds; later findings don't change it
}

// restartNeed is an order that is waiting for a server restart.
type restartNeed struct {
	restartReason
	needsPermit bool
	overridden  bool // the operator allows the restart even if a node is unresponsive
}

// code returns the fault code with which a node requests this restart.
func (need restartNeed) code() bus.FaultCode {
	switch {
	case need.stream == storecheck.SuspectStreams: // not one stream, but all replicas that may be missing messages
		return condition.RestartToCopy
	case need.stream == metadataRestart:
		return condition.RestartForMetadata
	case need.needsPermit: // the peers must permit this restart
		return condition.RestartForDamage
	default:
		return condition.RestartToRecover
	}
}

// Restart says whether any repair is waiting for one kind of server restart.
type Restart struct {
	IsPending    bool
	IsOverridden bool // an operator allows the restart even if a node is unresponsive
}

// PendingRestart reports whether repairs are still waiting for a server restart of the kind given by code. downFor is
// the fault for which this node has stopped its server, or "" unless the server is down right now.
//
// It also keeps the record of past attempts, so that a restart that hasn't helped isn't repeated. If the server is down
// for this kind of restart, every repair is recorded as attempted, because all are carried out while it is stopped.
func (m *Manager) PendingRestart(code, downFor bus.FaultCode) Restart {
	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	var restart Restart
	for _, need := range m.recovery.restartNeeds {
		if downFor == code {
			m.restartedFor[need.restartReason] = now
		}

		attemptedAt, wasAttempted := m.restartedFor[need.restartReason]

		// A repair normally gets one attempt. An urgent one, whose restart needs no permit from the peers, gets another
		// after a while.
		mayRepeat := !need.needsPermit && now.Sub(attemptedAt) >= repeatRestartAfter
		isUsedUp := wasAttempted && !mayRepeat
		if need.code() == code && !isUsedUp {
			restart.IsPending = true
			restart.IsOverridden = restart.IsOverridden || need.overridden
		}
	}
	return restart
}

// postponeRestartsForConfigLocked drops the pending restarts and adds a warning, if the server couldn't start again with
// the configuration on its disk. The next plan asks for them again.
func (m *Manager) postponeRestartsForConfigLocked() {
	if !m.storeReport.IsConfigRejected || len(m.recovery.restartNeeds) == 0 {
		return
	}

	m.recovery.restartNeeds = nil
	m.recovery.warnings = append(m.recovery.warnings, bus.NodeFault{
		Code: condition.RepairFailed,
		What: "it cannot restart for a repair, because nats-server would reject its configuration",
		Next: "unibusctl config check --dir /etc/unibus, on " + m.cfg.Node,
	})
}

// cancelRestarts drops the pending restarts and adds a warning, because their orders couldn't be written.
func (m *Manager) cancelRestarts(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.recovery.restartNeeds) > 0 {
		m.recovery.restartNeeds = nil
		m.recovery.warnings = append(m.recovery.warnings, bus.NodeFault{
			Code: condition.RepairFailed,
			What: "it cannot repair its store: " + reporting.FinalCause(err.Error()), Next: "df -h /run, on " + m.cfg.Node,
		})
	}
}

// restartFor describes the server restart that carries out action on the named stream. notice is the record of the
// local replica's damage. The bool result says whether this node should request that restart now.
func restartFor(
	name string, notice storecheck.DamageNotice, action storecheck.Action, plan recoveryPlan, replicas replicaSet, now time.Time,
) (restartNeed, bool) {
	// Normally a node restarts only with a permit from its peers. That is so for a routine plan, in which the stream
	// keeps working. The restart needs no permit if the stream itself has to be recovered, because perhaps no node is
	// serving and could give one. The same goes for a held replica, which is kept stopped until this restart.
	need := restartNeed{
		restartReason: restartReason{name, action, notice.Since.UnixNano()}, // identifies the repair, so that it isn't repeated
		needsPermit:   plan.isRoutine && !notice.Held,
		overridden:    len(replicas) < stream.Replicas && replicas.isOverridden(), // the operator allows going on without an unresponsive node
	}

	// An operator who marks a replica for replacement (Forced) is expected to restart the server, and gets markGrace to
	// do so.
	isLeftToOperator := notice.Forced && plan.isRoutine && now.Sub(notice.FoundAt) < markGrace

	// ActionPreserve only backs up files, which needs no restart.
	return need, action != storecheck.ActionPreserve && !isLeftToOperator
}
