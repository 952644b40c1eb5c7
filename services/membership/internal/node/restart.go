package node

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file decides when the local server restarts, so that the store check can carry out an order.

const (
	// announceTime is how long the other nodes get to see that this node is about to restart without their permit.
	announceTime = 2 * time.Second
	// startTime is how long a restarted server gets to load its streams before the next one stops.
	startTime = 3 * time.Second
)

// isPermitRequest reports whether a fault is a request for a repair restart that needs the peers' permit. A recovery
// needs none, because it's possible that no node can serve until it has happened.
func isPermitRequest(f bus.NodeFault) bool {
	return condition.IsRepairRestart(f.Code) && f.Code != condition.RestartToRecover
}

// restartFaults asks for a server restart if a repair needs one. A node asks by reporting a fault about itself, which
// takes it out of service and stops its server. The result is that fault, or nil if no restart is needed or it isn't
// safe now.
//
// Normally the node then waits until its peers permit it to leave service. A restart that recovers a broken stream is
// more urgent, and skips that wait. For that kind, restartFaults also sets in.restartsToRecover once the server may
// stop.
func (n *Node) restartFaults(in *healthInput) []fault {
	if len(n.cfg.ServerCommand) == 0 { // this node can't restart its server
		return nil
	}

	// downFor is the fault for which this node has stopped its server, while that server is unreachable.
	var downFor bus.FaultCode
	if !n.health.unreachableSince.IsZero() {
		downFor = n.supervisor.stopCode
	}

	// The urgent kind. Report the fault for announceTime, so that the peers see the restart coming. Then wait for this
	// node's turn, because the nodes restart one at a time.
	if restart := n.repairs.PendingRestart(condition.RestartToRecover, downFor); restart.IsPending {
		if n.recoveryRequestedAt.IsZero() {
			n.recoveryRequestedAt = in.now
		}

		isAnnounced := in.now.Sub(n.recoveryRequestedAt) >= announceTime
		mayStop := isAnnounced && in.isTurnToRecover(restart.IsOverridden)

		// If the node has already left service for this restart, stick to that.
		in.restartsToRecover = mayStop || n.isStoppingFor(condition.RestartToRecover)
		return restartRequest(condition.RestartToRecover)
	}

	n.recoveryRequestedAt = time.Time{}

	// The normal kinds, which get consumers back, or replace corrupt or incomplete replicas. Ask only while the peers are
	// healthy, or if the node has already left service for that restart.
	for _, code := range []bus.FaultCode{condition.RestartForMetadata, condition.RestartForDamage, condition.RestartToCopy} {
		if !n.repairs.PendingRestart(code, downFor).IsPending {
			continue
		}
		isSafe := !n.isPeerCatchingUp() && in.mayRequestRestart()
		if isSafe || n.isStoppingFor(code) {
			return restartRequest(code)
		}
	}
	return nil
}

// restartRequest returns the fault that asks for the kind of repair restart given by code.
func restartRequest(code bus.FaultCode) []fault {
	what := map[bus.FaultCode]string{
		condition.RestartForDamage:   "its nats-server must restart to set damaged files aside",
		condition.RestartToCopy:      "its nats-server must restart to copy streams again",
		condition.RestartToRecover:   "its nats-server must restart to recover a stream",
		condition.RestartForMetadata: "its nats-server must restart to get forgotten consumers or streams back",
	}[code]
	return []fault{{Code: code, What: what, Next: "unibusctl cluster wait", mustStop: true}}
}

// isStoppingFor reports whether this node has already left service for the restart with this code.
func (n *Node) isStoppingFor(code bus.FaultCode) bool {
	return n.decision.outOfService && slices.ContainsFunc(n.decision.faults, func(f fault) bool { return f.Code == code })
}

// isPeerCatchingUp reports whether any peer's latest stats, unless expired, say that it is copying a stream.
func (n *Node) isPeerCatchingUp() bool {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for node, stats := range n.stats {
		if node != n.cfg.Node && stats.CatchingUp && now.Sub(stats.lastSeen) <= peerExpiry {
			return true
		}
	}
	return false
}

// hasFault reports whether a peer reports a fault with this code.
func hasFault(p peer, code bus.FaultCode) bool {
	return slices.ContainsFunc(p.Faults, func(f bus.NodeFault) bool { return f.Code == code })
}

// keepsServerRunning reports whether a faulty peer's server keeps running when the peer leaves service. That is so only
// if all its faults are missing streams.
func keepsServerRunning(p peer) bool {
	stopsServer := func(f bus.NodeFault) bool { return f.Code != condition.LacksStreams }
	return len(p.Faults) > 0 && !slices.ContainsFunc(p.Faults, stopsServer)
}

// isTurnToRecover reports whether this node may stop its server to recover a stream, without the peers' permit. The
// other streams keep their quorum, because the nodes restart one at a time, in name order, and only while both peers
// are reporting. If overridden is set, an operator has waived the need for both to report.
func (in healthInput) isTurnToRecover(overridden bool) bool {
	running := 0
	for _, p := range in.peers {
		goesFirst := hasFault(p, condition.RestartToRecover) && p.Node < in.node && in.isFresh(p)
		isStopped := p.Away && !keepsServerRunning(p) // Away: the peer is out of service
		isStarting := in.now.Sub(p.returnedAt) < startTime

		switch {
		case in.isExpired(p): // unresponsive for so long that it has no say
		case isStopped, isStarting, goesFirst:
			return false
		case in.isFresh(p):
			running++
		}
	}

	return overridden || running >= reporting.MinServingPeers
}

// mayRequestRestart reports whether this node may now ask its peers for permission to restart its server. It asks by
// reporting a fault, which prevents any other node from leaving service. So it may ask only while all other nodes are
// serving.
//
// If two nodes ask at once, the name decides. For example, n1 keeps its request, and n2 withdraws its own until n1 is
// back.
func (in healthInput) mayRequestRestart() bool {
	serving := 0
	for _, p := range in.peers {
		// This peer has also asked to restart, but will withdraw.
		willWithdraw := p.Node > in.node && // its name sorts after ours
			!p.Away && // it hasn't left service yet
			len(p.Faults) == 1 && isPermitRequest(p.Faults[0]) // its request is its only fault

		switch {
		case in.isExpired(p): // unresponsive for so long that it has no say
		case in.isFresh(p) && // it has reported recently
			p.Why == "" && // it gives no reason why it isn't ready
			(p.Able || willWithdraw): // it is healthy, apart from such a request
			serving++
		default:
			return false
		}
	}
	return serving >= reporting.MinServingPeers
}
