package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
	"unibus.internal/services/membership/internal/suspect"
)

const (
	// reportTimeout is the age after which the store check's report shows that the check has stopped running.
	reportTimeout = 2 * time.Minute
	// maxNotices is the maximum number of damaged replicas that a node reports to its peers.
	maxNotices = 100
)

// readStoreReport reads the report of the background store check. started is when this process began to watch for it.
func (n *Node) readStoreReport(started time.Time) {
	if n.cfg.StoreReport == "" {
		return
	}
	r, checked, _ := storecheck.ReadReport(n.cfg.StoreReport) // a report that cannot be read becomes too old
	now := n.cfg.Now()
	if now.Sub(started) > reportTimeout && now.Sub(checked) > reportTimeout {
		r.Problem = "the background check does not run"
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.storeReport = r
}

// storeWarnings returns the warnings for the report of a node's store check.
func storeWarnings(node string, r storecheck.Report) (out []bus.NodeFault) {
	for _, d := range r.Notices[:min(len(r.Notices), maxNotices)] {
		if d.State == storecheck.StateUnrepaired {
			out = append(out, unrepairedWarning(node, d))
			continue
		}
		out = append(out, bus.NodeFault{Code: condition.ReplicaDamaged, What: describeNotice(d), Next: refillCommand(node, d.Stream)})
		if d.RewoundConsumers != "" {
			out = append(out, bus.NodeFault{
				Code: condition.ConsumerRewound,
				What: fmt.Sprintf("in %s, consumers with one replica get all messages again: %s", d.Stream, d.RewoundConsumers), Next: accountsHelpCommand,
			})
		}
		if d.Skipped != "" {
			out = append(out, bus.NodeFault{
				Code: condition.ConsumerSkipped,
				What: fmt.Sprintf("in %s, %s", d.Stream, d.Skipped),
				Next: bus.Command("unibusctl history %s", strings.TrimPrefix(d.Stream, bus.RoomStream(""))),
			})
		}
	}
	if more := len(r.Notices) - maxNotices; more > 0 {
		out = append(out, bus.NodeFault{
			Code: condition.ReplicaDamaged,
			What: fmt.Sprintf("%d more of its replicas are damaged", more),
			Next: bus.Command("unibusctl cluster refill %s --anyway", node),
		})
	}
	if r.Problem != "" {
		out = append(out, bus.NodeFault{
			Code: condition.StoreUnchecked,
			What: "its store is not checked for damage: " + r.Problem,
			Next: "systemctl status unibus-store unibus-nats, on " + node,
		})
	}
	return out
}

func describeNotice(d storecheck.DamageNotice) string {
	state := "was damaged, and is replaced"
	switch {
	case d.State == storecheck.StateInUse:
		state = "is damaged"
	case d.Chosen:
		state = "was suspected of damage, but was the best one, and the nodes have recovered the stream from it"
	case d.State == storecheck.StateRestored:
		state = "is damaged, and was put back"
	case d.Preserved:
		state = "follows a suspected one, and its former files are kept"
	}
	return fmt.Sprintf("its replica of %s %s: %s", d.Stream, state, d.What)
}

// sharedNotices returns the notices that a node sends to its peers.
func sharedNotices(r storecheck.Report) []storecheck.DamageNotice {
	notices := slices.Clone(r.Notices[:min(len(r.Notices), maxNotices)])
	for i := range notices {
		notices[i].Exposure = nil // omitted, because its size grows with the number of consumers
		if notices[i].Chosen {
			notices[i].State = storecheck.StateQuarantined // so that a node of an earlier release trusts the chosen replica too
		}
	}
	return notices
}

func refillCommand(node, stream string) string {
	return bus.Command("unibusctl cluster refill %s --stream %s", node, stream)
}

// DamagedReplicas returns the number of replicas of this node that are damaged or that differ from the others, until an
// operator has repaired them. It counts only some of the replicas of application accounts: see blocksReadiness.
func (n *Node) DamagedReplicas() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.countDamagedLocked(n.cfg.Node, blocksReadiness)
}

// countAllDamagedLocked returns the number of replicas of a node that are damaged or differ. Unlike DamagedReplicas, it
// counts every notice.
func (n *Node) countAllDamagedLocked(node string) int {
	return n.countDamagedLocked(node, func(storecheck.DamageNotice) bool { return true })
}

func (n *Node) countDamagedLocked(node string, counts func(storecheck.DamageNotice) bool) int {
	streams := map[string]bool{}
	for _, d := range n.noticesLocked(node) {
		if counts(d) {
			streams[d.Stream] = true
		}
	}
	for _, d := range n.differences {
		if affectsNode(d, node) && indicatesDamage(d) {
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

// indicatesDamage reports whether a difference between replicas can only have been caused by damage. Lag is not damage.
// Neither is a difference in a KV bucket, because a server that was killed may keep expired messages forever. The users
// bucket is an exception, because its counts exclude those messages.
func indicatesDamage(d replica.Difference) bool {
	return !d.Lags && (d.Stream == stream.Name(stream.Users) || !strings.HasPrefix(d.Stream, "KV_"))
}

// affectsNode reports whether replica difference d should be shown as a warning for node. If d indicates damage but no
// single node can be blamed, two may be damaged, so it applies to every node.
func affectsNode(d replica.Difference, node string) bool {
	return d.Node == node || (d.Node == "" && indicatesDamage(d))
}

// differenceWarning returns the warning of a node for a difference that concerns it.
func differenceWarning(d replica.Difference) bus.NodeFault {
	code := condition.ReplicaLags
	if indicatesDamage(d) {
		code = condition.ReplicaDamaged
	}
	switch {
	case d.Node == "":
		return bus.NodeFault{Code: code, What: "the replicas of " + d.Stream + " differ: " + d.Found, Next: "unibusctl cluster check --deep"}
	case d.Lags:
		return bus.NodeFault{
			Code: code,
			What: "its replica of " + d.Stream + " lags behind the others: " + d.Found,
			Next: "unibusctl cluster check --deep",
		}
	}
	return bus.NodeFault{
		Code: code,
		What: "its replica of " + d.Stream + " differs from the others: " + d.Found,
		Next: refillCommand(d.Node, d.Stream),
	}
}

// damagedStreamsLocked returns the streams whose replica on a node is damaged, and must not be the source
// of a catch-up.
func (n *Node) damagedStreamsLocked(node string) (streams []string) {
	for _, d := range n.noticesLocked(node) {
		if d.UsesDamagedFiles() {
			streams = append(streams, d.Stream)
		}
	}
	for _, d := range n.differences {
		if d.Node == node && indicatesDamage(d) {
			streams = append(streams, d.Stream)
		}
	}
	streams = append(streams, n.recovery.peers[node].Doubted...)
	return streams
}

// healthyPeerLocked returns the name of a live peer whose replica of the named stream is not known to be damaged, or ""
// if there is none. The caller must hold mu.
func (n *Node) healthyPeerLocked(name string) string {
	for _, p := range n.allNodes {
		described, isDescribed := n.recovery.peers[p.Node].Copies[name]
		isLive := p.Node != n.cfg.Node && n.isReportingLocked(p.Node)
		canLead := !isDescribed || described.State == replicaGood
		if isLive && canLead && !slices.Contains(n.damagedStreamsLocked(p.Node), name) {
			return p.Node
		}
	}
	return ""
}

func (n *Node) isReportingLocked(node string) bool {
	return slices.ContainsFunc(n.allNodes, func(p peer) bool { return p.Node == node && n.cfg.Now().Sub(p.lastSeen) < reportTTL })
}

// successors returns for each stream whose local replica is damaged or short the node that should lead instead, if there is one.
func (n *Node) successors() map[string]string {
	out := map[string]string{}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, name := range n.damagedStreamsLocked(n.cfg.Node) {
		if !storecheck.IsAccountStream(name) { // see stepDownInAccounts
			out[name] = n.healthyPeerLocked(name)
		}
	}
	for name, nodes := range n.resync.successors {
		if suspect.IsRoomStream(name) {
			out[name] = nodes[max(0, slices.IndexFunc(nodes, n.isReportingLocked))]
		}
	}
	return out
}

// stepDownDamaged makes this node give up the leadership of each stream whose local replica is damaged. This keeps the
// damage from spreading, because followers catch up only from the leader. The server cannot decline the next election,
// so the call must be repeated until the replica is replaced.
func (n *Node) stepDownDamaged(ctx context.Context) {
	successors := n.successors()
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
			successor := successors[s.Name]
			if successor == "" || s.Cluster.Leader != n.cfg.Node {
				continue
			}
			n.logStepDown(s.Name, successor, requestStepDown(ctx, nc, s.Name, successor))
		}
	}
}

// requestStepDown asks the leader of a stream to hand over to the node successor.
func requestStepDown(ctx context.Context, nc *nats.Conn, name, successor string) error {
	return handover{streamStepDownPrefix + name, successor}.request(ctx, nc)
}

const streamStepDownPrefix = "$JS.API.STREAM.LEADER.STEPDOWN."

// handover is a request that makes a stream or consumer change its leader.
type handover struct{ subject, successor string }

func (h handover) request(ctx context.Context, nc *nats.Conn) error {
	response, err := nc.RequestWithContext(ctx, h.subject, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, h.successor))
	if err != nil {
		return err
	}
	return parseAPIError(response.Data)
}

func (n *Node) logStepDown(id, successor string, err error) {
	if err != nil {
		n.cfg.Log.Error("this node leads a damaged replica, and cannot step down", "stream", id, "err", err)
		return
	}
	n.cfg.Log.Warn("this node steps down as the leader of a damaged replica", "stream", id, "to", successor)
}

// parseAPIError returns the error in a response of the JetStream API.
func parseAPIError(response []byte) error {
	var parsed struct{ Error *struct{ Description string } }
	if err := json.Unmarshal(response, &parsed); err != nil || parsed.Error == nil {
		return err
	}
	return errors.New(parsed.Error.Description)
}

// watchStore periodically reads the report of the background check for damaged JetStream files, gives up the leadership
// of damaged replicas, and gives the check its orders. It runs until ctx ends.
func (n *Node) watchStore(ctx context.Context) {
	for started := n.cfg.Now(); ; {
		began := time.Now()
		interval := checkInterval
		n.readStoreReport(started)
		n.stepDownDamaged(ctx)
		if n.recoverStreams(ctx) {
			interval = recoveryInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(began, interval):
		}
	}
}
