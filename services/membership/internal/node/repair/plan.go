package repair

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
)

// replicaSet holds the status of one stream's replicas by node, for the nodes that have described theirs.
type replicaSet map[string]replicaStatus

// nodesIn returns the nodes whose replica is in one of the given states, sorted by name.
func (rs replicaSet) nodesIn(states ...replicaState) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(rs)), func(node string) bool { return !slices.Contains(states, rs[node].State) })
}

func (rs replicaSet) anyReplica(matches func(replicaStatus) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(rs)), matches)
}

func (rs replicaSet) isOverridden() bool {
	return rs.anyReplica(func(c replicaStatus) bool { return c.Overridden })
}

func (rs replicaSet) hasLeader() bool {
	return rs.anyReplica(func(c replicaStatus) bool { return c.Leads })
}

// areAll reports whether every replica is in one of the given states.
func (rs replicaSet) areAll(states ...replicaState) bool {
	return len(rs.nodesIn(states...)) == len(rs)
}

// recoveryPlan is the next step for a stream with which a node has trouble.
type recoveryPlan struct {
	actions   map[string]storecheck.Action // by node
	isRoutine bool                         // the stream keeps working without the nodes that act
	isWaiting bool                         // the plan is waiting for another node
	isLost    bool                         // no replica could be elected
}

func (p *recoveryPlan) assign(action storecheck.Action, nodes ...string) {
	for _, node := range nodes {
		p.actions[node] = action
	}
}

// planRecovery decides what each node should do with its replica of a stream that is damaged or stalled somewhere. All
// nodes compute the same plan from the same reports, and each carries out its own part. It does no I/O.
//
// Replicas apply the same log, so a check that wrongly finds one damaged may find them all damaged. A replica is
// therefore discarded and copied again (ActionReplace) only if a good replica has all confirmed messages. If there is
// no such replica, the best damaged one is kept as the source for the others (ActionRestore).
//
// These states of a bad replica matter here:
//
//   - damaged: it is running on corrupt files.
//   - untrusted: it is running and may be incomplete, but only an operator or a resync may replace it.
//   - held: its files and Raft log were moved aside, and it is kept stopped.
//   - failed: the server has stopped it after an error.
func planRecovery(name string, replicas replicaSet) recoveryPlan {
	plan := recoveryPlan{actions: map[string]storecheck.Action{}}
	good := replicas.nodesIn(replicaGood)
	damaged := replicas.nodesIn(replicaDamaged)
	haveAllReported := len(replicas) >= stream.Replicas
	hasGoodLeader := replicas.anyReplica(func(c replicaStatus) bool { return c.Leads && c.State == replicaGood })

	// JetStream's meta group needs a good replica too, but any leader will do. That group has no messages that it could
	// have lost, and no node can make it step down.
	isWorkingMetaGroup := name == storecheck.MetaGroup && replicas.hasLeader() && len(good) > 0

	switch {
	case len(good) >= reporting.MinServingPeers, hasGoodLeader, isWorkingMetaGroup: // reporting.MinServingPeers is 2
		// The stream keeps working from a good source. Held replicas are stopped already, so all of them can be
		// replaced at once.
		plan.isRoutine = true
		plan.assign(storecheck.ActionReplace, replicas.nodesIn(replicaHeld)...)

		// Replace a replica that an operator has marked for that, but only if two good replicas remain. A good leader
		// alone isn't enough.
		for node, c := range replicas {
			if c.Marked && len(good) >= reporting.MinServingPeers {
				plan.assign(storecheck.ActionReplace, node)
			}
		}

		// Replace running replicas one at a time, and only while the others are running with their own files. Two empty
		// replicas would elect the third even if it lagged.
		if haveAllReported && len(damaged) > 0 && replicas.areAll(replicaGood, replicaDamaged, replicaUntrusted) {
			plan.assign(storecheck.ActionReplace, damaged[0])
		}
	case replicas.hasLeader():
		// A bad replica is leading. If all three are damaged or held, keep the running one that has lost the least.
		if haveAllReported && replicas.areAll(replicaDamaged, replicaHeld) {
			byLostBytes := func(a, b string) int { return cmp.Compare(replicas[a].LostBytes, replicas[b].LostBytes) }
			plan.assign(storecheck.ActionRestore, slices.MinFunc(damaged, byLostBytes))
		}
	// From here on, the stream has no leader. The log positions of failed replicas are unknown until they run again, so
	// restart those first.
	case haveAllReported && len(replicas.nodesIn(replicaFailed)) > 0:
		plan.assign(storecheck.ActionRestart, replicas.nodesIn(replicaFailed)...)
	case replicas.canChooseSource():
		plan.planElection(replicas)
	default:
		plan.isWaiting = true // a node that hasn't reported may have the only good replica
	}
	return plan
}

// canChooseSource reports whether all three nodes have reported, or two and an operator allows going on without the
// third.
func (rs replicaSet) canChooseSource() bool {
	return len(rs) >= stream.Replicas || (len(rs) >= reporting.MinServingPeers && rs.isOverridden())
}

// planElection adds the actions that let a stream without a leader elect its best replica, the source. The other
// replicas then copy the stream from it. If that is impossible, it sets p.isLost.
func (p *recoveryPlan) planElection(replicas replicaSet) {
	source := chooseSource(replicas)

	// Find the good replicas whose files haven't been backed up yet.
	unpreserved := slices.DeleteFunc(replicas.nodesIn(replicaGood), func(node string) bool { return replicas[node].Preserved })

	switch {
	case source == "": // no replica has all confirmed messages
		p.isLost = !replicas.areAll(replicaEmpty) // if all are empty, the stream is new and will elect an empty replica
	// The source is damaged or incomplete. Once the good replicas follow it, they delete the messages that it has lost,
	// so back them up first. `cluster recover` only gives up on a missing node, and doesn't end this wait.
	case replicas[source].State != replicaGood && len(unpreserved) > 0:
		p.assign(storecheck.ActionPreserve, unpreserved...)
		p.isWaiting = true
	case replicas[source].State != replicaGood: // the same, but there is no backup to wait for
		p.assign(storecheck.ActionRestore, source) // use its files despite the damage
	case len(replicas) >= stream.Replicas:
		// The source is good and all three nodes have reported, so it only needs more votes. A held replica is kept
		// stopped, because its files and Raft log were moved aside. Let it start empty, so that it votes again.
		p.assign(storecheck.ActionReplace, replicas.nodesIn(replicaHeld)...)
	default:
		// The source is good, but a node is missing. An empty replica is no help here, because nats-server counts its
		// vote only if all three replicas vote. So a held replica must get its old Raft log back. If that log is
		// unusable (Index is 0), no election is possible.
		//
		// Only two nodes have reported, and one is the source, so this loop runs at most once.
		for _, node := range replicas.nodesIn(replicaHeld) {
			p.isLost = replicas[node].Position.Index == 0
			if !p.isLost {
				p.assign(storecheck.ActionRestoreLog, node)
			}
		}
	}
}

// chooseSource returns the node from whose replica a stream should be recovered, or "" if none qualifies. Among the
// replicas whose Raft log has all confirmed entries, it prefers an undamaged one, then the one that has lost the least,
// then the one with the newest log.
func chooseSource(replicas replicaSet) string {
	// Normally any replica with files of its own is a candidate, even if they are damaged or set aside.
	candidates := replicas.nodesIn(replicaGood, replicaDamaged, replicaUntrusted, replicaSetAside, replicaHeld)
	if stalled := replicas.nodesIn(replicaStalled); len(stalled) >= stream.Replicas {
		// All replicas are stalled, waiting for messages from a leader. Choose one with the newest message, because the
		// others delete whatever the source is missing.
		var newestSeq uint64
		for _, node := range stalled {
			newestSeq = max(newestSeq, replicas[node].LastSeq)
		}
		candidates = slices.DeleteFunc(stalled, func(node string) bool { return replicas[node].LastSeq < newestSeq })
	}

	confirmed := confirmedPosition(replicas)
	candidates = slices.DeleteFunc(candidates, func(node string) bool {
		return replicas[node].Position.Index == 0 || replicas[node].Position.Compare(confirmed) < 0
	})
	if len(candidates) == 0 {
		return ""
	}

	lossRank := func(c replicaStatus) int64 {
		if c.State == replicaGood {
			return -1
		}
		return c.LostBytes
	}
	return slices.MinFunc(candidates, func(a, b string) int {
		return cmp.Or(cmp.Compare(lossRank(replicas[a]), lossRank(replicas[b])), replicas[b].Position.Compare(replicas[a].Position))
	})
}

// confirmedPosition returns an upper bound on the position of the last confirmed (committed) Raft log entry. Every such
// entry is on two replicas, so the bound is normally the second newest position. It is the newest position if a node
// hasn't reported, or if a replica's log is missing (empty) or was set aside (held) and may have lost its end.
func confirmedPosition(replicas replicaSet) storecheck.Position {
	var positions []storecheck.Position
	for _, c := range replicas {
		positions = append(positions, c.Position)
	}
	slices.SortFunc(positions, func(a, b storecheck.Position) int { return b.Compare(a) })

	if len(replicas) >= stream.Replicas && len(replicas.nodesIn(replicaHeld, replicaEmpty)) == 0 {
		return positions[1]
	}
	return positions[0]
}
