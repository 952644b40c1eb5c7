package assignments

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/wording"
)

const (
	// comparisonTTL is how long a comparison with a peer is good enough to act on.
	comparisonTTL = 10 * time.Second
	// explanationTimeout is how long digests may differ without the IDs that show how. They normally follow at once.
	explanationTimeout = 20 * time.Second
	// maxRestartsPerDay limits the restarts of one node, in case they don't help. The restarts that copy streams again
	// have a limit of their own.
	maxRestartsPerDay = 3

	waitCommand   = "unibusctl cluster wait" // by this command, unibusctl recognises a repair that needs no operator
	statusCommand = "unibusctl cluster status"
)

// facts holds the inputs of decide.
type facts struct {
	*tracker
	now  time.Time
	node string

	serverSince time.Time // when this node first connected to the current run of its server
	leader      string    // of the metadata; "" if unknown
	term        uint64    // of the metadata's Raft group
	connected   []string  // the other servers to which the local one has a route, sorted
	// goneInTerm holds, for each peer that lacks assignments and whose server is down, the term in which that was first seen.
	goneInTerm map[string]uint64

	restartBlocker    string // why the server must not restart automatically; "" if it may
	restartsInLastDay int
}

// decision is what a node does next.
type decision struct {
	fault         bus.NodeFault // the zero value if the local assignments aren't in doubt
	successor     string        // the node that should take over the metadata; "" if the leader should stay
	shouldRestart bool
}

// decide chooses what a node does about its own assignments and those of its peers.
func decide(f facts) decision {
	missing := f.countMissing()
	if missing == 0 {
		return decision{fault: f.unexplainedFault(), successor: f.successorForPeers()}
	}

	d := decision{}
	source := f.bestSource()
	if f.leader == f.node {
		d.successor = source
	}

	reason, next := "", waitCommand
	switch blocker := f.reasonNotToRestart(); {
	case source == "" && !f.areHoldersCurrent():
		reason, next = "it waits for a node that has them", statusCommand
	case source == "" || f.peers[source].lacks:
		reason, next = "no node has them all, so an operator must merge them", statusCommand
	case blocker != "":
		reason, next = blocker, "systemctl stop unibus-nats; sleep 10; systemctl start unibus-nats, on "+f.node
	case len(f.connected) < 2:
		reason, next = condition.AwaitsPeersSuffix, statusCommand
	case !f.isSource(f.leader) || f.peers[f.leader].lacks:
		reason = "it waits until a node that has them leads the metadata"
	default:
		reason = "its server restarts to get them back"
		d.shouldRestart = true
	}

	what := fmt.Sprintf("its nats-server has forgotten %s of consumers or streams; %s", wording.Pluralize(missing, "assignment"), reason)
	d.fault = bus.NodeFault{Code: condition.LacksAssignments, What: what, Next: next}
	return d
}

// isCurrent reports whether a peer's server is up, and has recently been compared with this run of the local server.
func (f facts) isCurrent(node string) bool {
	p := f.peers[node]
	return p != nil && slices.Contains(f.connected, node) && p.unexplainedSince.IsZero() &&
		f.now.Sub(p.comparedAt) < comparisonTTL && !p.comparedAt.Before(f.serverSince)
}

// isSource reports whether a current peer has every local assignment, and more. Adopting its metadata loses nothing.
func (f facts) isSource(node string) bool {
	return f.isCurrent(node) && len(f.peers[node].missing) > 0 && len(f.peers[node].extra) == 0
}

// bestSource returns the source with the most assignments, or "" if there is none.
func (f facts) bestSource() (best string) {
	for _, node := range slices.Sorted(maps.Keys(f.peers)) {
		if f.isSource(node) && (best == "" || len(f.peers[node].missing) > len(f.peers[best].missing)) {
			best = node
		}
	}
	return best
}

// areHoldersCurrent reports whether all peers that have a missing assignment are current.
func (f facts) areHoldersCurrent() bool {
	for node, p := range f.peers {
		if len(p.missing) > 0 && !f.isCurrent(node) {
			return false
		}
	}
	return true
}

func (f facts) reasonNotToRestart() string {
	if f.restartsInLastDay >= maxRestartsPerDay {
		return fmt.Sprintf("its server has already restarted for that %d times in a day", f.restartsInLastDay)
	}
	return f.restartBlocker
}

// successorForPeers returns the node to which this one, which lacks nothing, moves the metadata for a peer's sake.
func (f facts) successorForPeers() string {
	if f.leader == f.node {
		return f.successorForSnapshot()
	}

	// Take over from a leader that won't step down itself: one that has fallen silent after reporting a loss, or that has
	// never reported, like an earlier release. The latter may have forgotten the same consumers.
	leader := f.peers[f.leader]
	isUnfit := leader == nil || (leader.lacks && !f.isCurrent(f.leader))
	if f.hasLackingPeer() && f.leader != "" && isUnfit {
		return f.node
	}
	return ""
}

// successorForSnapshot returns a node to hand over to, if a peer that lacks assignments has gone down during this
// leader's term. A new leader adds an entry and compacts its log, so the peer will need a snapshot when it returns.
// If the successor lacks assignments too, it hands the leadership straight back.
func (f facts) successorForSnapshot() string {
	if len(f.connected) == 0 || !slices.Contains(slices.Collect(maps.Values(f.goneInTerm)), f.term) {
		return ""
	}
	return f.connected[0]
}

// unexplainedFault returns a fault if this node's digest keeps differing from a peer's without it being known which of
// the two is wrong. That happens if there are too many assignments for one message.
func (f facts) unexplainedFault() bus.NodeFault {
	for _, node := range slices.Sorted(maps.Keys(f.peers)) {
		if since := f.peers[node].unexplainedSince; !since.IsZero() && f.now.Sub(since) >= explanationTimeout {
			return bus.NodeFault{
				Code: condition.LacksAssignments, Next: statusCommand,
				What: "its consumers or streams differ from those of " + node + ", and it can't tell which node has forgotten some",
			}
		}
	}
	return bus.NodeFault{}
}
