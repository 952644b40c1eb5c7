package node

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file decides when the local server restarts, so that the check of its store carries out an order.

// A node requests a restart with one of these faults. Nodes up to level 10 recognize it by its text, and later ones by its code.
const (
	// restartForDamageText needs the permit of both other nodes.
	restartForDamageText = "its nats-server must restart to set damaged files aside"
	// restartForDoubtsText needs that permit too: see package doubt. Its code is the released one of restartAfterEmptyStartText.
	restartForDoubtsText = "its nats-server must restart to copy streams again"
	// Earlier releases ask for the permit with these texts.
	restartAfterWaitText       = "its nats-server must restart to finish the start of a replica"
	restartAfterEmptyStartText = "its nats-server must restart to copy its interest streams again"
	// restartToRecoverText needs no permit, because it may be that no node can serve until the restart has happened.
	restartToRecoverText = "its nats-server must restart to recover a stream"
)

const (
	// announceTime is how long the other nodes have to see a request for a restart without their permit.
	announceTime = 2 * time.Second
	// startTime is how long a server that has returned gets to load its streams before the next one stops.
	startTime = 3 * time.Second
	// markGrace is how long the node waits for an operator who has marked a replica to restart the
	// server, before it does so itself.
	markGrace = time.Minute
	// repeatRestartAfter is the time after which a restart without a permit may be repeated. A restart with a
	// permit is never repeated, because a disk that fails again needs an operator.
	repeatRestartAfter = 10 * time.Minute
)

// restartReason identifies the order for which the server restarts, so that a restart that has not helped is not repeated.
type restartReason struct {
	stream string
	action storecheck.Action
	since  int64 // time of the notice, in Unix nanoseconds; later findings add to the same one
}

// restartNeed is an order that waits for a restart.
type restartNeed struct {
	restartReason
	needsPermit bool
	overridden  bool // the operator allows the restart even if a node is silent
}

// text returns the fault with which a node requests this restart.
func (need restartNeed) text() string {
	switch {
	case need.stream == storecheck.StreamsInDoubt:
		return restartForDoubtsText
	case need.needsPermit:
		return restartForDamageText
	default:
		return restartToRecoverText
	}
}

// isRestartReason reports whether a server that stops for this reason does so only to carry out an order.
func isRestartReason(reason string) bool {
	isSuffix := func(text string) bool { return strings.HasSuffix(reason, text) }
	return slices.ContainsFunc([]string{restartToRecoverText, restartForDamageText, restartForDoubtsText}, isSuffix)
}

// isPermitRequest reports whether a fault is the request for a restart that needs the permit of the other nodes.
func isPermitRequest(f bus.NodeFault) bool {
	code := codeOf(f)
	return code == codeRestartForDamage || code == codeRestartAfterWait || code == codeRestartAfterEmptyStart
}

// restartFaults returns the fault with which this node requests a restart of its server, if one is needed and is safe now. A
// restart that recovers a stream comes first; for it, restartFaults also sets in.restartsToRecover.
func (n *Node) restartFaults(in *healthInput) []fault {
	if len(n.cfg.ServerCommand) == 0 {
		return nil
	}
	if needs := n.restartNeeds(restartToRecoverText); len(needs) > 0 {
		if n.recoveryRequestedAt.IsZero() {
			n.recoveryRequestedAt = in.now
		}
		overridden := slices.ContainsFunc(needs, func(need restartNeed) bool { return need.overridden })
		isAnnounced := in.now.Sub(n.recoveryRequestedAt) >= announceTime
		mayStop := isAnnounced && in.isTurnToRecover(overridden)
		in.restartsToRecover = mayStop || n.isStoppingFor(restartToRecoverText)
		return restartRequest(restartToRecoverText)
	}
	n.recoveryRequestedAt = time.Time{}
	for _, text := range []string{restartForDamageText, restartForDoubtsText} {
		if len(n.restartNeeds(text)) == 0 {
			continue
		}
		isSafe := !n.isPeerCatchingUp() && in.mayRequestRestart()
		if isSafe || n.isStoppingFor(text) {
			return restartRequest(text)
		}
	}
	return nil
}

func restartRequest(text string) []fault {
	return []fault{{NodeFault: bus.NodeFault{Code: restartCode(text), What: text, Next: "unibusctl cluster wait"}, mustStop: true}}
}

// isStoppingFor reports whether this node has already left service for the restart with this text.
func (n *Node) isStoppingFor(text string) bool {
	return n.decision.outOfService && slices.ContainsFunc(n.decision.faults, func(f fault) bool { return f.What == text })
}

// restartNeeds returns the untried orders that need the restart with this text. If the server has stopped for that restart, it
// marks all orders as tried.
func (n *Node) restartNeeds(text string) (needs []restartNeed) {
	hasStopped := !n.health.unreachableSince.IsZero() && strings.HasSuffix(n.supervisor.stopReason, text)
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, need := range n.recovery.needs {
		if hasStopped { // the check carries out all orders
			n.restartedFor[need.restartReason] = now
		}
		triedAt, wasTried := n.restartedFor[need.restartReason]
		mayRepeat := !need.needsPermit && now.Sub(triedAt) >= repeatRestartAfter
		isTried := wasTried && !mayRepeat
		if need.text() == text && !isTried {
			needs = append(needs, need)
		}
	}
	return needs
}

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

// hasFault reports whether a peer requests the restart that this release describes with text.
func hasFault(p peer, text string) bool {
	return slices.ContainsFunc(p.Faults, func(f bus.NodeFault) bool { return codeOf(f) == restartCode(text) })
}

// keepsServerRunning reports whether a faulty peer's server runs on when it leaves service. That is so only if all its faults
// are missing streams.
func keepsServerRunning(p peer) bool {
	stopsServer := func(f bus.NodeFault) bool { return codeOf(f) != codeLacksStreams }
	return len(p.Faults) > 0 && !slices.ContainsFunc(p.Faults, stopsServer)
}

// isTurnToRecover reports whether this node may stop its server without a permit. The other streams keep their quorum,
// because the nodes restart one at a time, in the order of their names, and only while the others report.
func (i healthInput) isTurnToRecover(overridden bool) bool {
	running := 0
	for _, p := range i.peers {
		goesFirst := hasFault(p, restartToRecoverText) && p.Node < i.node && i.isFresh(p)
		isStopped := p.Away && !keepsServerRunning(p)
		isStarting := i.now.Sub(p.returnedAt) < startTime
		switch {
		case i.isExpired(p):
		case isStopped, isStarting, goesFirst:
			return false
		case i.isFresh(p):
			running++
		}
	}
	return overridden || running >= minServingPeers
}

// mayRequestRestart reports whether this node may now request a restart of its server that needs a permit. The
// request marks the node as faulty, which prevents any other node from leaving service. It is therefore allowed only
// while all other nodes are serving. If two nodes request a restart at once, the one whose name sorts last waits.
func (i healthInput) mayRequestRestart() bool {
	serving := 0
	for _, p := range i.peers {
		waits := p.Node > i.node && !p.Away && len(p.Faults) == 1 && isPermitRequest(p.Faults[0])
		switch {
		case i.isExpired(p):
		case i.isFresh(p) && p.Why == "" && (p.Able || waits):
			serving++
		default:
			return false
		}
	}
	return serving >= minServingPeers
}
