package node

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file has what differs between the recovery of a stream of an application account and that of a room. No program may be able
// to cause a restart of a server, and a stream may have fewer than three replicas.

// planAccountRecovery is planRecovery for a stream of an application account.
func planAccountRecovery(id string, all replicaSet) recoveryPlan {
	replicas := 0
	for _, c := range all {
		replicas = max(replicas, c.Replicas)
	}
	isUndamaged := all.areAll(replicaGood, replicaStalled, replicaEmpty) && !all.anyReplica(func(c replicaStatus) bool { return c.Marked })
	hasTooFew := replicas > 0 && replicas < stream.Replicas // a held replica reports 0 replicas
	if !isUndamaged && !hasTooFew {
		return planRecovery(id, all)
	}
	p := recoveryPlan{actions: map[string]storecheck.Action{}}
	haveAllReported := replicas > 0 && len(all) == replicas
	if isUndamaged && haveAllReported && !all.hasLeader() {
		if source := chooseNodeToMarkEnd(all); source != "" {
			p.assign(storecheck.ActionMarkEnd, source)
		}
	}
	return p
}

// chooseNodeToMarkEnd returns the node whose replica is to do without the last messages of its Raft snapshot, or "". After a power cut
// all replicas may wait for such messages, which they had removed themselves. A replica is chosen only if no complete replica can
// be elected, and no other replica has any of those messages.
func chooseNodeToMarkEnd(all replicaSet) string {
	confirmed := confirmedPosition(all)
	isElectable := func(c replicaStatus) bool { return c.Position.Index != 0 && c.Position.Compare(confirmed) >= 0 }
	if all.anyReplica(func(c replicaStatus) bool { return c.State == replicaGood && isElectable(c) }) {
		return ""
	}
	for _, node := range all.nodesIn(replicaStalled) {
		c := all[node]
		hasWhatItLacks := func(other replicaStatus) bool {
			return other.Messages > 0 && other.LastSeq > c.LastSeq && other.FirstSeq <= c.WaitsForSeq
		}
		if c.WaitsForSeq != 0 && isElectable(c) && !all.anyReplica(hasWhatItLacks) {
			return node
		}
	}
	return ""
}

// mayRestartForAccount reports whether the server may restart by itself to carry out an order about a stream of an account.
func mayRestartForAccount(notice storecheck.DamageNotice, action storecheck.Action, plan recoveryPlan, all replicaSet, hasOnlyCopyInMemory bool) bool {
	isWantedByOperator := notice.Forced || all.isOverridden()
	// A restart loses the streams whose only copy is in memory. A stream that goes on with two replicas can wait for an operator.
	isWorthTheLoss := !hasOnlyCopyInMemory || !plan.isRoutine
	// No program can cause MarkEnd: it requires that the replica already lacked its end when the server was last stopped.
	return isWantedByOperator || action == storecheck.ActionMarkEnd || (notice.NotCausedByApp && isWorthTheLoss)
}

// warnOfManualRestartLocked adds the warning for a stream that does not work until an operator restarts the server.
func (n *Node) warnOfManualRestartLocked(id string, action storecheck.Action, plan recoveryPlan) {
	if !plan.isRoutine && action != storecheck.ActionPreserve { // otherwise the warning about the notice names the command
		n.recovery.warnings = append(n.recovery.warnings, bus.NodeFault{
			Code: condition.RestartNeeded,
			What: id + " can be recovered from this node's damaged replica, which needs a restart" + n.describeRestartLossLocked(),
			Next: "systemctl restart unibus-nats, on " + n.cfg.Node,
		})
	}
}

// describeRestartLossLocked continues a warning that asks an operator for a restart. It returns "" if a restart loses nothing.
func (n *Node) describeRestartLossLocked() string {
	if !n.accounts.hasOnlyCopyInMemory {
		return ""
	}
	return "; a restart loses the memory streams that have their only replica here, so first give them three replicas, " +
		"as described in " + accountsHelpCommand
}

// addLiveAccountReplicas adds the replicas of application accounts that the local server runs to live, as far as they are among ids
// and can be read. A failure here must not delay the recovery of rooms and users.
func addLiveAccountReplicas(ctx context.Context, monitor *sys.Monitor, ids []string, live map[string]*liveReplica) {
	if !slices.ContainsFunc(ids, storecheck.IsAccountStream) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	replicas, _ := appstream.LocalReplicas(ctx, monitor)
	for _, r := range replicas {
		if _, isTroubled := slices.BinarySearch(ids, r.FullName()); !isTroubled || r.SingleReplica {
			continue
		}
		groups, _ := readRaftGroups(ctx, monitor, r.Account.NATSAccount(), r.Group)
		if group := groups[r.Group]; group != nil {
			group.lastSeq = r.State.LastSeq
			group.leader = r.Leader
			group.account = r
			live[r.FullName()] = group
		}
	}
}

// troubledAccountStreamsLocked returns the streams of application accounts with which this node has trouble.
func (n *Node) troubledAccountStreamsLocked() (ids []string) {
	for _, d := range n.storeReport.Notices {
		if storecheck.IsAccountStream(d.Stream) && (d.AwaitsReplacement() || d.UsesDamagedFiles()) {
			ids = append(ids, d.Stream)
		}
	}
	ids = append(ids, slices.Sorted(maps.Keys(n.storeReport.Stalled))...)
	return ids[:min(len(ids), maxNotices)]
}

// stepDownInterval is the pause after a failed attempt to give up the leadership in an account. Each attempt adds a
// login to the audit log.
const stepDownInterval = 5 * time.Second

// stepDownInAccounts is stepDownDamaged for application accounts, until ctx ends. It has its own goroutine, because it needs the auth
// service, and a server that takes another connection to the account.
func (n *Node) stepDownInAccounts(ctx context.Context) {
	for pause := recoveryInterval; stream.Pause(ctx, pause) == nil; {
		pause = recoveryInterval
		for _, r := range n.damagedAccountLeaders(ctx) {
			successor := n.accountSuccessor(r)
			if successor == "" {
				continue
			}
			err := n.stepDownInAccount(ctx, r, successor)
			n.logStepDown(r.FullName(), successor, err)
			if err != nil {
				pause = stepDownInterval
			}
		}
	}
}

// damagedAccountLeaders returns the damaged replicas of application accounts that lead their streams.
func (n *Node) damagedAccountLeaders(ctx context.Context) []appstream.Replica {
	n.mu.Lock()
	damaged := slices.DeleteFunc(n.unfitToLeadLocked(n.cfg.Node), func(id string) bool { return !storecheck.IsAccountStream(id) })
	n.mu.Unlock()
	if len(damaged) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	replicas, _ := appstream.LocalReplicas(ctx, n.cfg.Monitor) // runChecks reports an unresponsive server
	return slices.DeleteFunc(replicas, func(r appstream.Replica) bool {
		return r.SingleReplica || r.Leader != n.cfg.Node || !slices.Contains(damaged, r.FullName())
	})
}

// unfitToLeadLocked returns the streams that node should not lead: those of damagedStreamsLocked, and the damaged
// streams that have too few replicas to be repaired.
func (n *Node) unfitToLeadLocked(node string) []string {
	ids := n.damagedStreamsLocked(node)
	for _, d := range n.noticesLocked(node) {
		if d.State == storecheck.StateUnrepaired && d.Part == storecheck.PartMessages {
			ids = append(ids, d.Stream)
		}
	}
	return ids
}

// accountSuccessor returns another node that has a current replica of the same stream, and no known damage in it, or "".
func (n *Node) accountSuccessor(r appstream.Replica) string {
	key := countsKey(r)
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	all := n.counts.Of(key, now)
	for _, node := range slices.Sorted(maps.Keys(all)) {
		if node != n.cfg.Node && !all[node].Newest().IsBehind && !slices.Contains(n.unfitToLeadLocked(node), r.FullName()) {
			return node
		}
	}
	return ""
}

func (n *Node) stepDownInAccount(ctx context.Context, r appstream.Replica, successor string) error {
	nc, err := n.cfg.DialAccount(r.Account)
	if err != nil {
		return fmt.Errorf("log in to the account: %w", err)
	}
	defer nc.Close()
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return requestStepDown(ctx, nc, r.Name, successor)
}

// unrepairedWarning returns the warning for a notice about a stream with fewer than three replicas.
func unrepairedWarning(node string, d storecheck.DamageNotice) bus.NodeFault {
	account, name, _ := storecheck.SplitAccountStream(d.Stream)
	restore := bus.Command("unibusctl --direct restore FILE --age-identity KEY --account %s --stream %s", account, name)
	const backup = "with a backup from before the loss: "
	accept := "; then, or to accept the loss: " + refillCommand(node, d.Stream)
	what := fmt.Sprintf("its replica of %s is damaged, and has too few others for a repair: %s", d.Stream, d.What)
	if d.Part == storecheck.PartEmptied {
		what = fmt.Sprintf("%s had its only replica here, and has come back empty: %s", d.Stream, d.What)
		restore += " --replace-empty, or if it has new messages"
	}
	return bus.NodeFault{Code: condition.ReplicaDamaged, What: what, Next: backup + restore + " --as NAME" + accept}
}

// unrepairedStreams returns what the store check has found in the replicas that cannot be repaired, by stream.
func (n *Node) unrepairedStreams() map[string]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	found := map[string]string{}
	for _, d := range n.storeReport.Notices {
		if d.State == storecheck.StateUnrepaired && len(found) < maxNotices {
			found[d.Stream] = d.What
		}
	}
	return found
}

// blocksReadiness reports whether a notice counts in /healthz, which closes the gate of a rollout. A notice about a stream
// of an account counts only if no program can have caused the damage, and only while the damaged files are in use.
func blocksReadiness(d storecheck.DamageNotice) bool {
	return !storecheck.IsAccountStream(d.Stream) || (d.NotCausedByApp && d.State == storecheck.StateInUse)
}
