package node

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/node/reporting"
)

const (
	// permitTTL is how long a node's permission to leave service stays valid after that node last reported a fault.
	// permitCooldown is how long after that report a different node can be given permission. The difference exceeds
	// reporting.TTL, so by then the first node knows that its permission has expired.
	permitTTL      = 8 * time.Second
	permitCooldown = 15 * time.Second
	// clockSkewGrace is how long two peers must disagree with the local clock before that is a fault. It gives both
	// time to send a new report, because a process that was paused first receives stale ones.
	clockSkewGrace = time.Second
	// peerExpiry is how long a peer must be unresponsive before a faulty node may leave service without that peer's
	// permission. It is longer than a restart takes.
	peerExpiry = 2 * time.Minute
)

const clockCommand = "chronyc tracking, on %s"

// healthInput holds all inputs of evaluate.
type healthInput struct {
	now         time.Time
	node        string
	operational bool    // this node's services are running and its server answers
	faults      []fault // current faults of its server
	peers       []peer  // all other nodes that have ever reported, sorted by name

	restartsToRecover bool // its server must stop now, without a permit; see isTurnToRecover
	isClockTrusted    bool // the operator has turned off the clock guard

	// permit and skewSince are carried over from the previous decision.
	permit    drainPermit
	skewSince time.Time
}

// fault is a problem of this node, together with whether it requires stopping the nats-server.
type fault struct {
	bus.NodeFault
	mustStop bool // the running server harms the cluster, and must be stopped
}

// peer is the last report of another node.
type peer struct {
	protocol.NodeReport
	lastSeen       time.Time     // time of its last report, by our clock
	returnedAt     time.Time     // when it last reported after a silence, or after it was out of service
	rawClockOffset time.Duration // its clock minus ours, too low by the report's network delay
	clockOffset    time.Duration // the part of the offset that no delay can explain
	hasClockOffset bool          // clockOffset is known
}

// drainPermit is this node's permission for another node to take itself out of service.
type drainPermit struct {
	node      string
	renewedAt time.Time // time of the last report in which that node had a fault
}

// holderIfValid returns the node that may leave service now, or "".
func (p drainPermit) holderIfValid(now time.Time) string {
	if now.Sub(p.renewedAt) < permitTTL {
		return p.node
	}
	return ""
}

// decision is the result of evaluate.
type decision struct {
	faults       []fault
	outOfService bool   // the node must leave service, or stay out of it
	stayReason   string // why the node is serving despite its faults

	permit    drainPermit
	skewSince time.Time // since when peers disagree with the local clock; zero if they agree
}

// evaluate decides whether this node stays in service or takes itself out because of a fault. It does no I/O. Every
// node calls it every two seconds and whenever a peer's report changes, and publishes the result.
//
// Normally a faulty node may leave only with a permit from each of its peers, except those that have long been
// unresponsive. It needs at least two permits. A faulty node grants no new permits, and each node grants only one at a
// time. So two nodes can't leave together this way: each would need the other's permit.
//
// The exception is a node that must restart its server to recover a stream. Such nodes need no permits, and take turns
// instead (see isTurnToRecover).
func evaluate(in healthInput) decision {
	result := decision{faults: in.faults}

	// A wrong clock becomes a fault once it has lasted for clockSkewGrace.
	if clockFault, isWrong := in.clockFault(); isWrong && !in.isClockTrusted {
		result.skewSince = in.skewSince
		if result.skewSince.IsZero() {
			result.skewSince = in.now
		}
		if in.now.Sub(result.skewSince) >= clockSkewGrace {
			result.faults = append(slices.Clip(result.faults), clockFault)
		}
	}

	// Decide which peer, if any, this node permits to leave.
	isHealthy := len(result.faults) == 0
	result.permit = in.nextPermit(isHealthy)
	if isHealthy {
		return result
	}

	// This node is faulty, so it leaves unless it has a reason to stay. drainBlocker checks the peers' permits, and
	// returns such a reason, or "" if it has all that it needs. A restart to recover a stream skips that check.
	if !in.restartsToRecover {
		result.stayReason = in.drainBlocker()
	}
	result.outOfService = result.stayReason == ""
	return result
}

func (in healthInput) isFresh(p peer) bool { return in.now.Sub(p.lastSeen) < reporting.TTL }

// isExpired reports whether a peer has been unresponsive for so long that its permission is no longer needed.
func (in healthInput) isExpired(p peer) bool { return in.now.Sub(p.lastSeen) > peerExpiry }

// nextPermit decides which faulty peer, if any, this node now permits to leave service. A node gives out one permit at
// a time, so that two nodes never leave together. healthy means that this node has no faults itself.
//
// The permit is renewed for as long as its peer reports a fault. After the last renewal, it goes through three phases:
//
//   - For 8 seconds (permitTTL) it is valid.
//   - Up to 15 seconds (permitCooldown) it has lapsed, but no other peer can get one.
//   - After that, it can be granted to any peer.
func (in healthInput) nextPermit(healthy bool) drainPermit {
	// A node that restarts to recover a stream leaves without a permit.
	needsPermit := func(p peer) bool {
		return in.isFresh(p) && len(p.Faults) > 0 && !hasFault(p, condition.RestartToRecover)
	}

	permit := in.permit
	mayGrant := healthy && in.operational // operational: this node's services are running, and its server responds

	// Renew the current permit if its peer still needs it. A healthy node may do so even after the permit has lapsed,
	// because no other peer has had one since. A faulty node may renew only a permit that is still valid.
	mayRenew := mayGrant || permit.holderIfValid(in.now) != ""
	for _, p := range in.peers {
		if p.Node == permit.node && needsPermit(p) && mayRenew {
			permit.renewedAt = in.now
		}
	}

	switch {
	case in.now.Sub(permit.renewedAt) < permitCooldown: // valid or lapsed, so no other peer gets a permit yet
		return permit
	case !mayGrant:
		return drainPermit{}
	}

	// Grant a new permit to the first peer that needs one.
	for _, p := range in.peers {
		if needsPermit(p) {
			return drainPermit{p.Node, in.now}
		}
	}
	return drainPermit{}
}

// drainBlocker returns the reason why this faulty node may not leave service, or "" if it may. Every peer must be
// serving and must have given this node its permit, and there must be at least two such peers. Peers that have long
// been unresponsive are ignored.
func (in healthInput) drainBlocker() string {
	serving := 0
	for _, p := range in.peers {
		switch {
		case in.isExpired(p): // unresponsive for so long that it has no say
		case !in.isFresh(p):
			return p.Node + " does not report"
		case p.Away || !p.Able: // the peer has left service, or its services don't work
			return p.Node + " does not serve"
		case p.Grant != in.node: // Grant is the node that the peer permits to leave
			return p.Node + " has not agreed to it"
		default:
			serving++
		}
	}

	if serving < reporting.MinServingPeers {
		return "fewer than two other nodes serve"
	}
	return ""
}
