package repair

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file has the parts of stream recovery that are specific to application accounts. No application may be able to
// cause a server restart, and a stream may have fewer than three replicas.

// planAccountRecovery decides what each node should do with its replica of an application stream that is damaged or
// stalled somewhere. There are three cases:
//
//   - The stream is damaged, and has three replicas. It gets the same plan as unibus's own streams.
//   - The stream is damaged, and has fewer replicas. It can't be repaired, so the plan is empty.
//   - All replicas are intact. If the stream has no leader because they are waiting for messages that none of them has,
//     one replica is told to treat those messages as removed (ActionMarkEnd).
func planAccountRecovery(id string, replicas replicaSet) recoveryPlan {
	// Find the stream's configured number of replicas. Each node reports it, but as 0 if its replica isn't running.
	configuredReplicas := 0
	for _, replica := range replicas {
		configuredReplicas = max(configuredReplicas, replica.Replicas)
	}

	// Marked means that an operator wants the replica replaced.
	areAllIntact := replicas.areAll(replicaGood, replicaStalled, replicaEmpty) &&
		!replicas.anyReplica(func(c replicaStatus) bool { return c.Marked })
	isUnrepairable := configuredReplicas > 0 && configuredReplicas < stream.Replicas // 0 means unknown

	// The first case: damaged, with enough replicas for a repair.
	if !areAllIntact && !isUnrepairable {
		return planRecovery(id, replicas)
	}

	// Of the other two cases, only the intact stream can get an action.
	plan := recoveryPlan{actions: map[string]storecheck.Action{}}
	haveAllReported := configuredReplicas > 0 && len(replicas) == configuredReplicas
	if areAllIntact && haveAllReported && !replicas.hasLeader() {
		if source := chooseNodeToMarkEnd(replicas); source != "" {
			plan.assign(storecheck.ActionMarkEnd, source)
		}
	}
	return plan
}

// chooseNodeToMarkEnd chooses the node that should unblock a stream whose replicas are waiting for messages that no
// longer exist. It returns "" if no node can safely do so.
//
// That can happen after a power cut. For example, a replica's files end at message 90, but its Raft snapshot says 100.
// It had itself removed 91 to 100 before the power cut, but now waits for a leader to send them. The chosen node treats
// those messages as removed, and so stops waiting.
func chooseNodeToMarkEnd(replicas replicaSet) string {
	// A replica can be elected if it has a Raft log, and that log reaches the last entry that may have been committed.
	maybeCommitted := confirmedPosition(replicas)
	isElectable := func(c replicaStatus) bool { return c.Position.Index != 0 && c.Position.Compare(maybeCommitted) >= 0 }

	// If a complete replica can become the leader, an election solves the problem.
	if replicas.anyReplica(func(c replicaStatus) bool { return c.State == replicaGood && isElectable(c) }) {
		return ""
	}

	for _, node := range replicas.nodesIn(replicaStalled) {
		stalled := replicas[node]

		// In the example, stalled.LastSeq is 90 and stalled.WaitsForSeq is 100. Don't give up on 91 to 100 if the
		// messages of any replica overlap that range.
		hasAwaitedMessages := func(other replicaStatus) bool {
			return other.Messages > 0 && other.LastSeq > stalled.LastSeq && other.FirstSeq <= stalled.WaitsForSeq
		}
		if stalled.WaitsForSeq != 0 && isElectable(stalled) && !replicas.anyReplica(hasAwaitedMessages) {
			return node
		}
	}
	return ""
}

// mayRestartForAccount reports whether the server may restart automatically to carry out action, a repair of an
// application stream. Applications must not be able to cause restarts, so that needs an operator's request, or damage
// that no application can have caused.
func mayRestartForAccount(
	notice storecheck.DamageNotice, action storecheck.Action, plan recoveryPlan, replicas replicaSet, hasOnlyCopyInMemory bool,
) bool {
	isWantedByOperator := notice.Forced || replicas.isOverridden() // an operator forced the repair, or allowed it without the third node

	// A restart loses the streams whose only copy is in memory. If the damaged stream still works with two replicas
	// (isRoutine), it can wait for an operator instead.
	isWorthTheLoss := !hasOnlyCopyInMemory || !plan.isRoutine

	// ActionMarkEnd unblocks a replica that waits for messages that no node has. No application can cause it, because
	// the replica must already have been stalled when the server was last stopped.
	return isWantedByOperator || action == storecheck.ActionMarkEnd || (notice.NotCausedByApp && isWorthTheLoss)
}

// warnOfManualRestartLocked adds a warning that application stream id won't work until an operator restarts the server,
// because the node may not do so automatically. action is this node's part in plan, the stream's recovery.
func (m *Manager) warnOfManualRestartLocked(id string, action storecheck.Action, plan recoveryPlan) {
	// No warning is needed if the stream keeps working (isRoutine), or if this node only backs up its intact files
	// (ActionPreserve). The damage notice's own warning already has the command then.
	if !plan.isRoutine && action != storecheck.ActionPreserve {
		m.recovery.warnings = append(m.recovery.warnings, bus.NodeFault{
			Code: condition.RestartNeeded,
			What: id + " can be recovered from this node's damaged replica, which needs a restart" + m.describeRestartLossLocked(),
			Next: "systemctl restart unibus-nats, on " + m.cfg.Node,
		})
	}
}

// describeRestartLossLocked returns the text to append to a warning that asks for a restart, or "" if a restart loses
// nothing.
func (m *Manager) describeRestartLossLocked() string {
	if !m.hasOnlyCopyInMemory {
		return ""
	}
	return "; a restart loses the memory streams that have their only replica here, so first give them three replicas, " +
		"as described in " + reporting.AccountsHelpCommand
}

// maxRaftRequests limits the concurrent requests for the Raft state of application streams.
const maxRaftRequests = 16

// addLiveAccountReplicas adds to live the local server's Raft state for the replicated application streams in ids,
// which must be sorted. Streams that can't be read are left out, because a failure here must not delay the recovery of
// rooms and users.
func addLiveAccountReplicas(ctx context.Context, monitor *sys.Monitor, ids []string, live map[string]*liveReplica) {
	if !slices.ContainsFunc(ids, storecheck.IsAccountStream) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()
	replicas, _ := appstream.LocalReplicas(ctx, monitor)

	// Each stream needs a request. If they ran one by one, a busy server wouldn't get to the last streams in time, and
	// their repair would take another restart.
	var mu sync.Mutex // guards live
	var requests errgroup.Group
	requests.SetLimit(maxRaftRequests)
	for _, r := range replicas {
		if _, isWanted := slices.BinarySearch(ids, r.FullName()); !isWanted || r.SingleReplica {
			continue
		}

		requests.Go(func() error {
			groups, _ := readRaftGroups(ctx, monitor, r.Account.NATSAccount(), r.Group)
			if group := groups[r.Group]; group != nil {
				group.lastSeq = r.State.LastSeq
				group.leader = r.Leader
				group.account = r

				mu.Lock()
				defer mu.Unlock()
				live[r.FullName()] = group
			}
			return nil
		})
	}
	_ = requests.Wait() // a failed request leaves its replica out
}

// troubledAccountStreamsLocked returns up to reporting.MaxNotices application streams whose local replica is corrupt,
// waiting for a replacement, or stalled.
func (m *Manager) troubledAccountStreamsLocked() (ids []string) {
	for _, notice := range m.storeReport.Notices {
		if storecheck.IsAccountStream(notice.Stream) && (notice.AwaitsReplacement() || notice.UsesDamagedFiles()) {
			ids = append(ids, notice.Stream)
		}
	}
	ids = append(ids, slices.Sorted(maps.Keys(m.storeReport.Stalled))...)
	return ids[:min(len(ids), reporting.MaxNotices)]
}

// stepDownInterval is the pause after a failed attempt to give up leadership of an application stream. Each attempt
// adds a login to the audit log.
const stepDownInterval = 5 * time.Second

// stepDownInAccounts hands leadership to a healthy peer whenever this node leads an application stream with a damaged
// replica, until ctx is canceled. It has its own goroutine, because logging in to the account depends on the auth
// service and on the server accepting another connection.
func (m *Manager) stepDownInAccounts(ctx context.Context) {
	for pause := recoveryInterval; tick.Pause(ctx, pause) == nil; {
		pause = recoveryInterval
		for _, r := range m.damagedAccountLeaders(ctx) {
			successor := m.accountSuccessor(r)
			if successor == "" {
				continue
			}

			err := m.handOver(ctx, r.Account, []handover{streamHandover(r.Name, successor)})
			m.logStepDown(r.FullName(), successor, err)
			if err != nil {
				pause = stepDownInterval // wait longer, because each attempt adds a login to the audit log
			}
		}
	}
}

// damagedAccountLeaders returns the local application replicas that are damaged but currently lead their replicated
// stream.
func (m *Manager) damagedAccountLeaders(ctx context.Context) []appstream.Replica {
	m.mu.Lock()
	damaged := slices.DeleteFunc(m.unfitToLeadLocked(m.cfg.Node), func(id string) bool {
		return !storecheck.IsAccountStream(id)
	})
	m.mu.Unlock()
	if len(damaged) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()
	replicas, _ := appstream.LocalReplicas(ctx, m.cfg.Monitor) // the node's health check reports an unresponsive server
	return slices.DeleteFunc(replicas, func(r appstream.Replica) bool {
		return r.SingleReplica || r.Leader != m.cfg.Node || !slices.Contains(damaged, r.FullName())
	})
}

// unfitToLeadLocked returns the streams that node shouldn't lead, because its replica is corrupt or may be missing
// messages. That includes streams with too few replicas for a repair, if their messages are damaged.
func (m *Manager) unfitToLeadLocked(node string) []string {
	ids := m.damagedStreamsLocked(node)
	for _, notice := range m.noticesLocked(node) {
		if notice.State == storecheck.StateUnrepaired && notice.Part == storecheck.PartMessages {
			ids = append(ids, notice.Stream)
		}
	}
	return ids
}

// accountSuccessor returns a peer that can take over leadership of r's stream, because its replica is current and has
// no known damage. It returns "" if there is none.
func (m *Manager) accountSuccessor(r appstream.Replica) string {
	key := countsKey(r)
	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	historyByNode := m.counts.Of(key, now) // each node's recent readings of its replica
	for _, node := range slices.Sorted(maps.Keys(historyByNode)) {
		if node != m.cfg.Node && !historyByNode[node].Newest().IsBehind &&
			!slices.Contains(m.unfitToLeadLocked(node), r.FullName()) {
			return node
		}
	}
	return ""
}

// unrepairedWarning returns the warning for damage in an application stream that has fewer than three replicas, and so
// can't be repaired automatically. Its advice to the operator reads:
//
// "with a backup from before the loss: RESTORE --as NAME; then, or to accept the loss: REFILL"
//
// RESTORE and REFILL stand for commands. If the stream has come back empty, the backup can also be restored in place,
// so the middle part becomes "RESTORE --replace-empty, or if it has new messages --as NAME".
func unrepairedWarning(node string, notice storecheck.DamageNotice) bus.NodeFault {
	account, name, _ := storecheck.SplitAccountStream(notice.Stream)

	restoreAdvice := bus.Command("unibusctl --direct restore FILE --age-identity KEY --account %s --stream %s", account, name)
	const adviceStart = "with a backup from before the loss: "
	adviceEnd := "; then, or to accept the loss: " + reporting.RefillCommand(node, notice.Stream)

	problem := fmt.Sprintf("its replica of %s is damaged, and has too few others for a repair: %s", notice.Stream, notice.What)
	if notice.Part == storecheck.PartEmptied {
		problem = fmt.Sprintf("%s had its only replica here, and has come back empty: %s", notice.Stream, notice.What)
		restoreAdvice += " --replace-empty, or if it has new messages"
	}
	return bus.NodeFault{Code: condition.ReplicaDamaged, What: problem, Next: adviceStart + restoreAdvice + " --as NAME" + adviceEnd}
}

// blocksReadiness reports whether a damage notice counts in /healthz, which makes a rollout's readiness check fail. For
// an application stream it counts only while the damaged files are in use, and only if no application can have caused
// the damage.
func blocksReadiness(notice storecheck.DamageNotice) bool {
	return !storecheck.IsAccountStream(notice.Stream) || (notice.NotCausedByApp && notice.State == storecheck.StateInUse)
}
