package node

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file decides when the local server restarts, so that the check of its store carries out an order.

// A node requests a restart with one of these faults, by whose text the other nodes recognize the request.
const (
	// restartForDamageText needs the permit of both other nodes.
	restartForDamageText = "its nats-server must restart to set damaged files aside"
	// restartToRecoverText needs none, because no node may be able to serve until it has happened.
	restartToRecoverText = "its nats-server must restart to recover a stream"
)

const (
	// announceTime is how long the other nodes have to see a request for a restart without their permit.
	announceTime = 2 * time.Second
	// startTime is how long a server that has returned gets to load its streams before the next one stops.
	startTime = 3 * time.Second
	// markGrace is how long a restart is left to the operator who has marked a replica.
	markGrace = time.Minute
	// repeatRestartAfter is how long a restart without a permit counts as tried. One with a permit is not repeated,
	// because a disk that fails again needs an operator.
	repeatRestartAfter = 10 * time.Minute
)

// restartReason identifies what a restart is for. If one has not helped, a second one would not either.
type restartReason struct {
	stream string
	action storecheck.Action
	since  int64 // time of the notice, in Unix nanoseconds; later findings add to the same one
}

// restartNeed is an order that waits for a restart.
type restartNeed struct {
	restartReason
	needsPermit bool
	overridden  bool // a node that does not respond is no obstacle
}

// restartFaults returns the fault with which this node requests a restart of its server, if one is needed and is safe now.
func (n *Node) restartFaults(f *healthInput) []fault {
	if len(n.cfg.ServerCommand) == 0 {
		return nil
	}
	for _, text := range []string{restartToRecoverText, restartForDamageText} {
		isStopping := n.decision.outOfService && slices.ContainsFunc(n.decision.faults, func(f fault) bool { return f.What == text })
		hasStopped := !n.health.unreachableSince.IsZero() && strings.HasSuffix(n.supervisor.stopReason, text)
		needs := n.restartNeeds(text == restartForDamageText, hasStopped)
		if len(needs) == 0 {
			continue
		}
		request := []fault{{bus.NodeFault{What: text, Next: "unibusctl cluster status"}, true}}
		if text == restartToRecoverText {
			if n.recoveryRequestedAt.IsZero() {
				n.recoveryRequestedAt = f.now
			}
			overridden := slices.ContainsFunc(needs, func(need restartNeed) bool { return need.overridden })
			isAnnounced := f.now.Sub(n.recoveryRequestedAt) >= announceTime
			f.restartsToRecover = isStopping || (isAnnounced && f.isTurnToRecover(overridden))
			return request
		}
		n.recoveryRequestedAt = time.Time{}
		if isStopping || (!n.isPeerCatchingUp() && f.mayRequestRestart()) {
			return request
		}
	}
	n.recoveryRequestedAt = time.Time{}
	return nil
}

// restartNeeds returns the untried needs of one kind. If the server has stopped for them, they count as tried.
func (n *Node) restartNeeds(needsPermit, hasStopped bool) (needs []restartNeed) {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, need := range n.recovery.needs {
		if hasStopped { // the check carries out all orders
			n.restartedFor[need.restartReason] = now
		}
		triedAt, isTried := n.restartedFor[need.restartReason]
		isTried = isTried && (need.needsPermit || now.Sub(triedAt) < repeatRestartAfter)
		if need.needsPermit == needsPermit && !isTried {
			needs = append(needs, need)
		}
	}
	return needs
}

func (n *Node) isPeerCatchingUp() bool {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for node, m := range n.stats {
		if node != n.cfg.Node && m.CatchingUp && now.Sub(m.lastSeen) <= peerExpiry {
			return true
		}
	}
	return false
}

func hasFault(p peer, text string) bool {
	return slices.ContainsFunc(p.Faults, func(f bus.NodeFault) bool { return f.What == text })
}

// isTurnToRecover reports whether this node may stop its server without a permit. The other streams keep their quorum,
// because the nodes restart one at a time, in the order of their names, and only while the others report.
func (i healthInput) isTurnToRecover(overridden bool) bool {
	running := 0
	for _, p := range i.peers {
		requests := hasFault(p, restartToRecoverText)
		// Of the faults for which a node leaves, only missing streams let its server run on.
		keepsServer := len(p.Faults) > 0 && !slices.ContainsFunc(p.Faults, func(f bus.NodeFault) bool { return !strings.HasPrefix(f.What, lacksStreamsText) })
		restarts := (p.Away && !keepsServer) || i.now.Sub(p.returnedAt) < startTime
		switch {
		case i.now.Sub(p.lastSeen) > peerExpiry:
		case restarts, requests && p.Node < i.node && i.isFresh(p):
			return false
		case i.isFresh(p):
			running++
		}
	}
	return overridden || running >= minServingPeers
}

// mayRequestRestart reports whether this node may now request a restart of its server to quarantine damaged files. The
// request marks the node as faulty, which prevents any other node from leaving service. It is therefore allowed only
// while all other nodes are serving. If two nodes request a restart at once, the one whose name sorts last waits.
func (i healthInput) mayRequestRestart() bool {
	serve := 0
	for _, p := range i.peers {
		waits := p.Node > i.node && !p.Away && len(p.Faults) == 1 && p.Faults[0].What == restartForDamageText
		switch {
		case i.now.Sub(p.lastSeen) > peerExpiry:
		case i.isFresh(p) && p.Why == "" && (p.Able || waits):
			serve++
		default:
			return false
		}
	}
	return serve >= minServingPeers
}
