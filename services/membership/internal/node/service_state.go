package node

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file takes the node out of service and back into it.

// serviceState says why a node is out of service, or why it serves despite a fault. At most one reason is set, and the
// zero value means that there is nothing to report.
type serviceState struct {
	outOfServiceReason string
	degradedReason     string
	code               bus.FaultCode // the condition behind the reason
}

// outOfServiceCode returns the condition for which the node is out of service, or "" if it serves.
func (s serviceState) outOfServiceCode() bus.FaultCode {
	if s.outOfServiceReason == "" {
		return ""
	}
	return s.code
}

// applyDecision takes this node out of service, or back into it, as decided. It has the local nats-server stopped or
// started if necessary. It then records one of three states: out of service, degraded (serving despite a fault), or
// healthy.
func (n *Node) applyDecision(now time.Time, decided decision) {
	n.decision = decided

	// stopReason is empty unless this node has stopped its server. supervisor.stopCode is the fault code that goes with
	// it.
	stopReason := n.supervisor.requestStopOrStart(decided, &n.health)

	var state serviceState
	if decided.outOfService {
		state = serviceState{outOfServiceReason: decided.faults[0].What, code: decided.faults[0].Code}
	} else {
		// The node wants to serve, but stays out of service for as long as its server is stopped. If this node hasn't
		// stopped it, both fields are empty, which means healthy.
		state = serviceState{outOfServiceReason: stopReason, code: n.supervisor.stopCode}
	}

	// A faulty node needs its peers' permission to leave service, and stayReason says why it has none. If that lasts
	// longer than the peers need to agree, the node is degraded.
	isBlocked := decided.stayReason != "" && state.outOfServiceReason == ""
	if isOverdue := n.trackBlockedTime(now, isBlocked); isOverdue {
		fault := decided.faults[0]
		state = serviceState{degradedReason: fault.What + "; it stays in service: " + decided.stayReason, code: fault.Code}
	}

	n.setServiceState(state, decided)
}

// trackBlockedTime records whether this node is faulty but not allowed to leave service. It reports whether that has
// lasted longer than the peers need to agree that it may leave.
func (n *Node) trackBlockedTime(now time.Time, isBlocked bool) (isOverdue bool) {
	if !isBlocked {
		n.blockedSince = time.Time{}
		return false
	}
	if n.blockedSince.IsZero() {
		n.blockedSince = now
	}
	return now.Sub(n.blockedSince) >= reporting.TTL
}

// setServiceState stores the state that resulted from decided, and logs how it has changed. If the node has left or
// rejoined service, it also calls OnServiceChange.
func (n *Node) setServiceState(state serviceState, decided decision) {
	n.mu.Lock()
	wasOutOfService := n.outOfServiceReason != ""
	wasDegraded := n.degradedReason != ""
	n.outOfServiceReason = state.outOfServiceReason
	n.degradedReason = state.degradedReason
	n.causeCode = state.code
	n.repairs.SetOutOfServiceFor(state.outOfServiceCode())
	n.mu.Unlock()

	if state.degradedReason != "" && !wasDegraded {
		n.cfg.Log.Error("this node is faulty but stays in service", "fault", decided.faults[0].What, "because", decided.stayReason)
	}

	isOutOfService := state.outOfServiceReason != ""
	if isOutOfService == wasOutOfService {
		return
	}
	if isOutOfService {
		n.cfg.Log.Error("this node leaves service", "fault", state.outOfServiceReason)
	} else {
		n.cfg.Log.Info("this node may serve again")
	}
	n.cfg.OnServiceChange(state.outOfServiceReason)
}

// OutOfServiceReason returns the reason why this node has left service, or "".
func (n *Node) OutOfServiceReason() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.outOfServiceReason
}

// DegradedReason returns the fault of this node and the reason why it still serves. It returns
// "" if the node is healthy or has left service.
func (n *Node) DegradedReason() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.degradedReason
}

// CauseCode returns the condition behind OutOfServiceReason or DegradedReason, or "" if both are empty.
func (n *Node) CauseCode() bus.FaultCode {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.causeCode
}
