package node

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file decides when the local server restarts, so that the store check can carry out an order.

const (
	// announceTime is how long the other nodes get to see that this node is about to restart without their permit.
	announceTime = 2 * time.Second
	// startTime is how long a restarted server gets to load its streams before the next one stops.
	startTime = 3 * time.Second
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
	case need.needsPermit: // the peers must permit this restart
		return condition.RestartForDamage
	default:
		return condition.RestartToRecover
	}
}

// isPermitRequest reports whether a fault is a request for a repair restart that needs the peers' permit. A recovery
// needs none, because it's possible that no node can serve until it has happened.
func isPermitRequest(f bus.NodeFault) bool {
	code := codeOf(f)
	return condition.IsRepairRestart(code) && code != condition.RestartToRecover
}

// restartFaults returns the fault with which this node requests a server restart for a repair, or nil if none is needed
// or it isn't safe now. A restart that recovers a stream takes priority and needs no permit from the peers. For that
// kind, restartFaults also sets in.restartsToRecover once the server may stop.
func (n *Node) restartFaults(in *healthInput) []fault {
	if len(n.cfg.ServerCommand) == 0 { // this node can't restart its server
		return nil
	}

	// For a restart without a permit, report the fault for announceTime, so that the peers see it coming. Then wait for
	// this node's turn.
	if needs := n.pendingRestarts(condition.RestartToRecover); len(needs) > 0 {
		if n.recoveryRequestedAt.IsZero() {
			n.recoveryRequestedAt = in.now
		}
		overridden := slices.ContainsFunc(needs, func(need restartNeed) bool { return need.overridden })
		isAnnounced := in.now.Sub(n.recoveryRequestedAt) >= announceTime
		mayStop := isAnnounced && in.isTurnToRecover(overridden)
		in.restartsToRecover = mayStop || n.isStoppingFor(condition.RestartToRecover)
		return restartRequest(condition.RestartToRecover)
	}

	n.recoveryRequestedAt = time.Time{}

	// Other restarts need healthy peers. Keep requesting one that is already under way.
	for _, code := range []bus.FaultCode{condition.RestartForDamage, condition.RestartToCopy} {
		if len(n.pendingRestarts(code)) == 0 {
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
		condition.RestartForDamage: condition.RestartForDamageText,
		condition.RestartToCopy:    condition.RestartToCopyText,
		condition.RestartToRecover: condition.RestartToRecoverText,
	}[code]
	return []fault{{NodeFault: bus.NodeFault{Code: code, What: what, Next: "unibusctl cluster wait"}, mustStop: true}}
}

// isStoppingFor reports whether this node has already left service for the restart with this code.
func (n *Node) isStoppingFor(code bus.FaultCode) bool {
	return n.decision.outOfService && slices.ContainsFunc(n.decision.faults, func(f fault) bool { return f.Code == code })
}

// pendingRestarts returns the repairs that need the kind of restart given by code, and for which the server hasn't
// restarted yet. Repairs are carried out while the server is stopped, so if it is now down for such a restart, all of
// them are marked as tried.
func (n *Node) pendingRestarts(code bus.FaultCode) (needs []restartNeed) {
	hasStopped := !n.health.unreachableSince.IsZero() && n.supervisor.stopCode == code
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, need := range n.recovery.restartNeeds {
		if hasStopped { // whichever repair caused the restart, all are carried out
			n.restartedFor[need.restartReason] = now
		}

		triedAt, wasTried := n.restartedFor[need.restartReason]

		// A restart that needs no permit from the peers may be tried again after a while.
		mayRepeat := !need.needsPermit && now.Sub(triedAt) >= repeatRestartAfter
		isTried := wasTried && !mayRepeat
		if need.code() == code && !isTried {
			needs = append(needs, need)
		}
	}
	return needs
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
	return slices.ContainsFunc(p.Faults, func(f bus.NodeFault) bool { return codeOf(f) == code })
}

// keepsServerRunning reports whether a faulty peer's server keeps running when the peer leaves service. That is so only
// if all its faults are missing streams.
func keepsServerRunning(p peer) bool {
	stopsServer := func(f bus.NodeFault) bool { return codeOf(f) != condition.LacksStreams }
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

	return overridden || running >= minServingPeers
}

// mayRequestRestart reports whether this node may now request a restart of its server that needs a permit. The
// request marks the node as faulty, which prevents any other node from leaving service. It is therefore allowed only
// while all other nodes are serving. If two nodes request a restart at once, the one whose name sorts last waits.
func (in healthInput) mayRequestRestart() bool {
	serving := 0
	for _, p := range in.peers {
		// A peer also counts as serving if its only fault is its own restart request, and its name sorts after this
		// node's.
		yieldsToUs := p.Node > in.node && !p.Away && len(p.Faults) == 1 && isPermitRequest(p.Faults[0])
		switch {
		case in.isExpired(p): // unresponsive for so long that it has no say
		case in.isFresh(p) && p.Why == "" && (p.Able || yieldsToUs): // recently heard, with no reason not to serve, and healthy or yielding
			serving++
		default:
			return false
		}
	}
	return serving >= minServingPeers
}
