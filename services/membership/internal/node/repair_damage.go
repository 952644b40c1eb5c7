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
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/suspect"
)

const (
	// reportTimeout is the age after which the store check's report shows that the check has stopped running.
	reportTimeout = 2 * time.Minute
	// maxNotices is the maximum number of damaged replicas that a node reports to its peers.
	maxNotices = 100
)

// readStoreReport loads the background store check's report into n.storeReport, and flags it if the check seems to have
// stopped. started is when this process began to watch for the report.
func (n *Node) readStoreReport(started time.Time) {
	if n.cfg.StoreReport == "" {
		return
	}

	report, checkedAt, _ := storecheck.ReadReport(n.cfg.StoreReport) // an unreadable report shows up as too old
	now := n.cfg.Now()
	if now.Sub(started) > reportTimeout && now.Sub(checkedAt) > reportTimeout {
		report.Problem = "the background check does not run"
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.storeReport = report
}

// isStoreUninspected reports whether the store check has yet to look for lost messages in the application streams. An
// inspection counts only if the server had created all its streams when it began. Only Run may call it.
func (n *Node) isStoreUninspected() bool {
	if n.cfg.StoreReport == "" {
		return false // there is no store check to wait for
	}

	// currentSince is the start of the first health check that found the server's metadata current. The server may have
	// answered up to checkTimeout later, so the inspection must have begun after that. Compare ages rather than times,
	// because the age of currentSince stays right if the clock is set back.
	now, currentSince := n.cfg.Now(), n.health.metadataCurrentSince
	n.mu.Lock()
	defer n.mu.Unlock()
	return currentSince.IsZero() || now.Sub(n.storeReport.AccountsInspectedAt) > now.Sub(currentSince)-checkTimeout
}

// storeWarnings turns the report of a node's store check into warnings for operators: corrupt replicas, their effect on
// consumers, and files that can't be checked.
func storeWarnings(node string, report storecheck.Report) (warnings []bus.NodeFault) {
	for _, notice := range report.Notices[:min(len(report.Notices), maxNotices)] {
		if notice.State == storecheck.StateUnrepaired {
			warnings = append(warnings, unrepairedWarning(node, notice))
			continue
		}

		warnings = append(warnings, bus.NodeFault{
			Code: condition.ReplicaDamaged, What: describeNotice(notice), Next: refillCommand(node, notice.Stream),
		})
		if notice.RewoundConsumers != "" {
			warnings = append(warnings, bus.NodeFault{
				Code: condition.ConsumerRewound,
				What: fmt.Sprintf("in %s, consumers with one replica get all messages again: %s", notice.Stream, notice.RewoundConsumers),
				Next: accountsHelpCommand,
			})
		}
		if notice.Skipped != "" {
			warnings = append(warnings, bus.NodeFault{
				Code: condition.ConsumerSkipped,
				What: fmt.Sprintf("in %s, %s", notice.Stream, notice.Skipped),
				Next: bus.Command("unibusctl history %s", strings.TrimPrefix(notice.Stream, bus.RoomStream(""))),
			})
		}
	}

	if more := len(report.Notices) - maxNotices; more > 0 {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.ReplicaDamaged,
			What: fmt.Sprintf("%d more of its replicas are damaged", more),
			Next: bus.Command("unibusctl cluster refill %s --anyway", node),
		})
	}

	if report.Problem != "" {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.StoreUnchecked,
			What: "its store is not checked for damage: " + report.Problem,
			Next: "systemctl status unibus-store unibus-nats, on " + node,
		})
	}
	return warnings
}

// describeNotice returns the text of the warning about a local replica that was found corrupt, or took part in the
// recovery of a corrupt stream. The text includes the state of the repair.
func describeNotice(notice storecheck.DamageNotice) string {
	state := "was damaged, and is replaced" // the usual case: its files were moved aside
	switch {
	case notice.State == storecheck.StateInUse: // the server still runs on the corrupt files
		state = "is damaged"
	case notice.ChosenAsSource: // no node had a better copy, so the others copied this one
		state = "was suspected of damage, but was the best one, and the nodes have recovered the stream from it"
	case notice.State == storecheck.StateRestored: // the corrupt files were moved aside, and later moved back into use
		state = "is damaged, and was put back"
	// This replica was intact but lacked confirmed messages, so it must copy the stream from a damaged leader. Its own
	// files were backed up first.
	case notice.Preserved:
		state = "follows a suspected one, and its former files are kept"
	}
	return fmt.Sprintf("its replica of %s %s: %s", notice.Stream, state, notice.What)
}

// sharedNotices returns the notices about this node's corrupt replicas in the form that it sends to its peers, at most
// maxNotices of them.
func sharedNotices(report storecheck.Report) []storecheck.DamageNotice {
	notices := slices.Clone(report.Notices[:min(len(report.Notices), maxNotices)])
	for i := range notices {
		// Exposure lists the lost messages and the consumers' positions. Omit it, because its size grows with the
		// number of consumers.
		notices[i].Exposure = nil
	}
	return notices
}

func refillCommand(node, stream string) string {
	return bus.Command("unibusctl cluster refill %s --stream %s", node, stream)
}

// DamagedReplicas returns the number of this node's replicas that have a damage notice or differ from their peers. A
// notice counts until an operator clears it. Only some application replicas are included: see blocksReadiness.
func (n *Node) DamagedReplicas() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.countDamagedLocked(n.cfg.Node, blocksReadiness)
}

// countAllDamagedLocked returns the number of a node's replicas that are damaged or differ from their peers. Unlike
// DamagedReplicas, it counts every notice.
func (n *Node) countAllDamagedLocked(node string) int {
	return n.countDamagedLocked(node, func(storecheck.DamageNotice) bool { return true })
}

// countDamagedLocked returns the number of a node's replicas that have a damage notice matching shouldCount, or that
// differ from their peers in a way that indicates damage.
func (n *Node) countDamagedLocked(node string, shouldCount func(storecheck.DamageNotice) bool) int {
	streams := map[string]bool{}
	for _, notice := range n.noticesLocked(node) {
		if shouldCount(notice) {
			streams[notice.Stream] = true
		}
	}
	for _, difference := range n.differences {
		if affectsNode(difference, node) && indicatesDamage(difference) {
			streams[difference.Stream] = true
		}
	}
	return len(streams)
}

// noticesLocked returns a node's damage notices, from the local store check or from the peer's last stats.
func (n *Node) noticesLocked(node string) []storecheck.DamageNotice {
	if node == n.cfg.Node {
		return n.storeReport.Notices
	}
	if stats := n.stats[node]; stats != nil {
		return stats.Damage
	}
	return nil
}

// indicatesDamage reports whether a difference between replicas can only have been caused by damage. Lag isn't damage.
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

// differenceWarning returns the warning to show for a node that is affected by a difference between replicas.
func differenceWarning(d replica.Difference) bus.NodeFault {
	code := condition.ReplicaLags
	if indicatesDamage(d) {
		code = condition.ReplicaDamaged
	}

	switch {
	case d.Node == "": // no single node can be blamed
		return bus.NodeFault{
			Code: code,
			What: "the replicas of " + d.Stream + " differ: " + d.Found,
			Next: "unibusctl cluster check --deep",
		}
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

// damagedStreamsLocked returns the streams whose replica on node is corrupt or differs from the others in a way that
// indicates damage, so that no other replica may catch up from it. For a peer, it also includes the replicas that the
// peer reports as possibly missing messages. The result may contain duplicates.
func (n *Node) damagedStreamsLocked(node string) (streams []string) {
	for _, notice := range n.noticesLocked(node) {
		if notice.UsesDamagedFiles() {
			streams = append(streams, notice.Stream)
		}
	}
	for _, difference := range n.differences {
		if difference.Node == node && indicatesDamage(difference) {
			streams = append(streams, difference.Stream)
		}
	}

	streams = append(streams, n.recovery.peers[node].Doubted...) // Doubted: the replicas that may be missing messages
	return streams
}

// healthyPeerLocked returns the name of a live peer whose replica of the named stream isn't known to be damaged, or ""
// if there is none. The caller must hold mu.
func (n *Node) healthyPeerLocked(name string) string {
	for _, p := range n.allNodes {
		isLive := p.Node != n.cfg.Node && n.isReportingLocked(p.Node)
		if isLive && n.canPeerLeadLocked(p.Node, name) && !slices.Contains(n.damagedStreamsLocked(p.Node), name) {
			return p.Node
		}
	}
	return ""
}

func (n *Node) isReportingLocked(node string) bool {
	return slices.ContainsFunc(n.allNodes, func(p peer) bool { return p.Node == node && n.cfg.Now().Sub(p.lastSeen) < reportTTL })
}

// canPeerLeadLocked reports whether a peer's replica of the named stream is in a state to take over. A peer reports the
// status of only some of its replicas, and one that it doesn't mention is taken to be good.
func (n *Node) canPeerLeadLocked(node, name string) bool {
	status, hasStatus := n.recovery.peers[node].Copies[name]
	return !hasStatus || status.State == replicaGood
}

// successors returns the node that should lead each of unibus's own streams whose local replica is corrupt or missing
// messages. The value is "" if no peer is suitable.
func (n *Node) successors() map[string]string {
	successorByStream := map[string]string{}
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, name := range n.damagedStreamsLocked(n.cfg.Node) {
		if !storecheck.IsAccountStream(name) { // stepDownInAccounts handles application streams
			successorByStream[name] = n.healthyPeerLocked(name)
		}
	}

	// Add the rooms whose replica is being resynced because it is missing messages. Each has a list of candidates, best
	// first.
	for name, nodes := range n.resync.successors {
		if suspect.IsRoomStream(name) {
			// Take the best candidate that is reporting, or else the best one.
			successorByStream[name] = nodes[max(0, slices.IndexFunc(nodes, n.isReportingLocked))]
		}
	}
	return successorByStream
}

// stepDownDamaged makes this node give up leadership of each of unibus's own streams whose local replica is damaged.
// This keeps the damage from spreading, because followers catch up only from the leader. The server can't decline the
// next election, so the call must be repeated until the replica is replaced.
func (n *Node) stepDownDamaged(ctx context.Context) {
	successors := n.successors()
	if len(successors) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	jsz, err := n.cfg.Monitor.JszStreams(ctx)
	if err != nil {
		return // runChecks reports an unresponsive server
	}

	for _, account := range jsz.Accounts {
		// Use the connection to the stream's NATS account: that of the rooms, or that of unibus's own records.
		nc := n.cfg.Rooms
		if account.Name == monitoredAccount {
			nc = n.cfg.Conn
		}

		for _, s := range account.Streams {
			successor := successors[s.Name]
			if successor == "" || s.Cluster.Leader != n.cfg.Node { // no suitable successor, or this node isn't the leader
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

// request sends the step-down request with the successor as the preferred leader, and waits for the response.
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

// parseAPIError returns the error in a JetStream API response, or nil if it reports none.
func parseAPIError(response []byte) error {
	var parsed struct{ Error *struct{ Description string } }
	if err := json.Unmarshal(response, &parsed); err != nil || parsed.Error == nil {
		return err
	}
	return errors.New(parsed.Error.Description)
}

// watchStore drives the repair of corrupt replicas, until ctx is canceled. It works with the store check, a separate
// process that verifies the server's files and carries out repairs.
func (n *Node) watchStore(ctx context.Context) {
	for watchingSince := n.cfg.Now(); ; {
		passBeganAt := time.Now()
		interval := checkInterval

		// Learn which replicas the store check has found corrupt, and stop leading those streams.
		n.readStoreReport(watchingSince)
		n.stepDownDamaged(ctx)

		// Plan the repairs with the other nodes, and write orders for the store check. The result is true while any
		// node has a damaged or stalled stream, in which case the next pass comes sooner.
		if n.recoverStreams(ctx) {
			interval = recoveryInterval
		}

		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(passBeganAt, interval):
		}
	}
}
