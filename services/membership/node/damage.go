package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/storecheck"
)

const (
	// reportTimeout is the age after which the store check's report shows that the check has stopped running.
	reportTimeout = 2 * time.Minute
	// maxNotices is the maximum number of damaged replicas that a node reports to its peers.
	maxNotices = 100
	// restartForDamageText is the fault text with which a node requests a restart of its server. The
	// other nodes recognize the request by this text.
	restartForDamageText = "its nats-server must restart to set damaged files aside"
)

// readStoreReport reads the report of the background store check. started is when this process began to watch for it.
func (n *Node) readStoreReport(started time.Time) {
	if n.cfg.StoreReport == "" {
		return
	}
	r, checked, _ := storecheck.ReadReport(n.cfg.StoreReport) // a report that cannot be read becomes too old
	if now := n.cfg.Now(); now.Sub(started) > reportTimeout && now.Sub(checked) > reportTimeout {
		r.Problem = "the background check does not run"
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.storeReport = r
}

// storeWarnings returns the warnings for the report of a node's store check.
func storeWarnings(node string, r storecheck.Report) (out []bus.NodeFault) {
	for _, d := range r.Notices[:min(len(r.Notices), maxNotices)] {
		what := map[storecheck.State]string{
			storecheck.StateInUse: "is damaged", storecheck.StateQuarantined: "was damaged, and is replaced",
			storecheck.StateRestored: "is damaged, and was put back",
		}[d.State]
		out = append(out, bus.NodeFault{
			What: fmt.Sprintf("its replica of %s %s: %s", d.Stream, what, d.What),
			Next: refillCommand(node, d.Stream),
		})
	}
	if more := len(r.Notices) - maxNotices; more > 0 {
		out = append(out, bus.NodeFault{
			What: fmt.Sprintf("%d more of its replicas are damaged", more),
			Next: bus.Command("unibusctl cluster refill %s --anyway", node),
		})
	}
	if r.Problem != "" {
		out = append(out, bus.NodeFault{
			What: "its store is not checked for damage: " + r.Problem,
			Next: "systemctl status unibus-store unibus-nats, on " + node,
		})
	}
	return out
}

func refillCommand(node, stream string) string {
	return bus.Command("unibusctl cluster refill %s --stream %s", node, stream)
}

// DamagedReplicas returns the number of replicas of this node that are damaged or that differ from the others, until an
// operator has repaired them.
func (n *Node) DamagedReplicas() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.damagedLocked(n.cfg.Node)
}

func (n *Node) damagedLocked(node string) int {
	streams := map[string]bool{}
	for _, d := range n.noticesLocked(node) {
		streams[d.Stream] = true
	}
	for _, d := range n.differences {
		if affectsNode(d, node) && provesDamage(d) {
			streams[d.Stream] = true
		}
	}
	return len(streams)
}

func (n *Node) noticesLocked(node string) []storecheck.DamageNotice {
	if node == n.cfg.Node {
		return n.storeReport.Notices
	}
	if m := n.stats[node]; m != nil {
		return m.Damage
	}
	return nil
}

// provesDamage reports whether a difference between replicas can only have been caused by damage. Lag is not damage.
// Neither is a difference in a KV bucket, because a server that was killed may keep expired messages forever. The users
// bucket is an exception, because its counts exclude those messages.
func provesDamage(d replica.Difference) bool {
	return !d.Lags && (d.Stream == stream.Name(stream.Users) || !strings.HasPrefix(d.Stream, "KV_"))
}

// affectsNode reports whether replica difference d should be shown as a warning for node. If d indicates damage but no
// single node can be blamed, two may be damaged, so it applies to every node.
func affectsNode(d replica.Difference, node string) bool {
	return d.Node == node || d.Node == "" && provesDamage(d)
}

// differenceWarning returns the warning of a node for a difference that concerns it.
func differenceWarning(d replica.Difference) bus.NodeFault {
	switch {
	case d.Node == "":
		return bus.NodeFault{What: "the replicas of " + d.Stream + " differ: " + d.Found, Next: "unibusctl cluster check --deep"}
	case d.Lags:
		return bus.NodeFault{
			What: "its replica of " + d.Stream + " lags behind the others: " + d.Found,
			Next: "unibusctl cluster check --deep",
		}
	}
	return bus.NodeFault{
		What: "its replica of " + d.Stream + " differs from the others: " + d.Found,
		Next: refillCommand(d.Node, d.Stream),
	}
}

// damagedStreamsLocked returns the streams whose replica on a node is damaged, and must not be the source
// of a catch-up.
func (n *Node) damagedStreamsLocked(node string) (streams []string) {
	for _, d := range n.noticesLocked(node) {
		if d.State != storecheck.StateQuarantined {
			streams = append(streams, d.Stream)
		}
	}
	for _, d := range n.differences {
		if d.Node == node && provesDamage(d) {
			streams = append(streams, d.Stream)
		}
	}
	return streams
}

// healthyPeerLocked returns the name of a live peer whose replica of the named stream is not known to be damaged, or ""
// if there is none. The caller must hold mu.
func (n *Node) healthyPeerLocked(name string) string {
	now := n.cfg.Now()
	for _, p := range n.allNodes {
		if p.Node != n.cfg.Node && now.Sub(p.lastSeen) < reportTTL && !slices.Contains(n.damagedStreamsLocked(p.Node), name) {
			return p.Node
		}
	}
	return ""
}

// stepDownDamaged makes this node give up the leadership of each stream whose local replica is damaged. This keeps the
// damage from spreading, because followers catch up only from the leader. The server cannot decline the next election,
// so the call must be repeated until the replica is replaced.
func (n *Node) stepDownDamaged(ctx context.Context) {
	successors := map[string]string{}
	n.mu.Lock()
	for _, name := range n.damagedStreamsLocked(n.cfg.Node) {
		if to := n.healthyPeerLocked(name); to != "" {
			successors[name] = to
		}
	}
	n.mu.Unlock()
	if len(successors) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	j, err := n.cfg.Monitor.JszStreams(ctx)
	if err != nil {
		return // runChecks reports an unresponsive server
	}
	for _, a := range j.Accounts {
		nc := n.cfg.Rooms
		if a.Name == monitoredAccount {
			nc = n.cfg.Conn
		}
		for _, s := range a.Streams {
			to := successors[s.Name]
			if to == "" || s.Cluster.Leader != n.cfg.Node {
				continue
			}
			answer, err := nc.RequestWithContext(ctx,
				"$JS.API.STREAM.LEADER.STEPDOWN."+s.Name, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, to))
			if err == nil {
				err = parseAPIError(answer.Data)
			}
			if err != nil {
				n.cfg.Log.Error("this node leads a damaged replica, and cannot step down", "stream", s.Name, "err", err)
			} else {
				n.cfg.Log.Warn("this node steps down as the leader of a damaged replica", "stream", s.Name, "to", to)
			}
		}
	}
}

// parseAPIError returns the error in a response of the JetStream API.
func parseAPIError(answer []byte) error {
	var a struct{ Error *struct{ Description string } }
	if err := json.Unmarshal(answer, &a); err != nil || a.Error == nil {
		return err
	}
	return errors.New(a.Error.Description)
}

// watchStore periodically reads the report of the background check for damaged JetStream files, and gives up the
// leadership of damaged replicas. It runs until ctx ends.
func (n *Node) watchStore(ctx context.Context) {
	for started := n.cfg.Now(); ; {
		began := time.Now()
		n.readStoreReport(started)
		n.stepDownDamaged(ctx)
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(began, checkInterval):
		}
	}
}

// restartFault returns a fault that requests a restart of the local nats-server, so that damaged files can be
// quarantined. It returns nil if no restart is needed or none is safe now. The server is restarted only once per damage
// notice: if that does not help, a second restart would not either.
func (n *Node) restartFault(f healthInput) []fault {
	requested := slices.ContainsFunc(n.decision.faults, func(f fault) bool { return f.What == restartForDamageText })
	stopped := !n.health.unreachableSince.IsZero() && strings.HasSuffix(n.supervisor.stopReason, restartForDamageText)
	n.mu.Lock()
	defer n.mu.Unlock()
	needed, complete := false, true
	for _, d := range n.storeReport.Notices {
		if stopped {
			n.restartedFor[d.Stream] = d.Since
		}
		if d.State == storecheck.StateInUse && !n.restartedFor[d.Stream].Equal(d.Since) {
			needed = needed || requested && n.decision.outOfService || n.healthyPeerLocked(d.Stream) != ""
		}
	}
	for node, m := range n.stats {
		complete = complete && (node == n.cfg.Node || !m.CatchingUp || f.now.Sub(m.lastSeen) > peerExpiry)
	}
	if !needed || len(n.cfg.ServerCommand) == 0 {
		return nil
	}
	if safe := requested && n.decision.outOfService || complete && f.mayRequestRestart(); !safe {
		return nil
	}
	return []fault{{bus.NodeFault{What: restartForDamageText, Next: "unibusctl cluster status"}, true}}
}

// mayRequestRestart reports whether this node may now request a restart of its server to quarantine damaged files. The
// request marks the node as faulty, which prevents any other node from leaving service. It is therefore allowed only
// while all other nodes are serving. If two nodes request a restart at once, the one whose name sorts last waits.
func (f healthInput) mayRequestRestart() bool {
	serve := 0
	for _, p := range f.peers {
		waits := p.Node > f.node && !p.Away && len(p.Faults) == 1 && p.Faults[0].What == restartForDamageText
		switch {
		case f.now.Sub(p.lastSeen) > peerExpiry:
		case f.isFresh(p) && p.Why == "" && (p.Able || waits):
			serve++
		default:
			return false
		}
	}
	return serve >= minServingPeers
}
