package node

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/storecheck"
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
// Replicas apply the same log, so a check that wrongly finds one damaged may find them all damaged. A log is therefore
// discarded only if a good replica has all confirmed messages. If there is no such replica, the best damaged one
// becomes the source.
func planRecovery(name string, replicas replicaSet) recoveryPlan {
	plan := recoveryPlan{actions: map[string]storecheck.Action{}}
	good := replicas.nodesIn(replicaGood)
	damaged := replicas.nodesIn(replicaDamaged)
	haveAllReported := len(replicas) >= stream.Replicas
	hasGoodLeader := replicas.anyReplica(func(c replicaStatus) bool { return c.Leads && c.State == replicaGood })

	// Any leader of the meta group will do. That group has no messages that it could have lost, and no node can make it
	// step down.
	isWorkingMetaGroup := name == storecheck.MetaGroup && replicas.hasLeader() && len(good) > 0

	switch {
	case len(good) >= minServingPeers, hasGoodLeader, isWorkingMetaGroup:
		// The stream has a good source, so the bad replicas can simply be replaced. Start with the held ones, whose
		// files are set aside and which don't run.
		plan.isRoutine = true
		plan.assign(storecheck.ActionReplace, replicas.nodesIn(replicaHeld)...)
		for node, c := range replicas {
			if c.Marked && len(good) >= minServingPeers { // Marked: an operator wants it replaced
				plan.assign(storecheck.ActionReplace, node)
			}
		}

		// Replace one replica at a time, because two empty replicas would elect the third even if it lagged.
		if haveAllReported && len(damaged) > 0 && replicas.areAll(replicaGood, replicaDamaged, replicaUntrusted) {
			plan.assign(storecheck.ActionReplace, damaged[0])
		}
	case replicas.hasLeader():
		// A bad replica is leading. If all three are damaged or held (stopped), accept the running one that has lost
		// the least.
		if haveAllReported && replicas.areAll(replicaDamaged, replicaHeld) {
			byLostBytes := func(a, b string) int { return cmp.Compare(replicas[a].LostBytes, replicas[b].LostBytes) }
			plan.assign(storecheck.ActionRestore, slices.MinFunc(damaged, byLostBytes))
		}
	case haveAllReported && len(replicas.nodesIn(replicaFailed)) > 0: // the server stopped these after an error; their log positions are unknown until they run again
		plan.assign(storecheck.ActionRestart, replicas.nodesIn(replicaFailed)...)
	case haveAllReported, len(replicas) >= minServingPeers && replicas.isOverridden(): // there is no leader, and all nodes have reported or an operator allows going on without the third
		plan.planElection(replicas)
	default:
		plan.isWaiting = true // a node that hasn't reported may have the only good replica
	}
	return plan
}

// planElection adds the actions that let a stream without a leader elect its best replica.
func (p *recoveryPlan) planElection(replicas replicaSet) {
	source := chooseSource(replicas)

	// Find the good replicas whose files haven't been backed up yet.
	unpreserved := slices.DeleteFunc(replicas.nodesIn(replicaGood), func(node string) bool { return replicas[node].Preserved })

	switch {
	case source == "":
		p.isLost = !replicas.areAll(replicaEmpty) // if all are empty, the stream is new and will elect an empty replica
	case replicas[source].State != replicaGood && len(unpreserved) > 0 && !replicas.isOverridden(): // isOverridden: an operator allows a recovery without the third node
		// Once the good replicas follow the damaged source, they delete the messages that it has lost. So back them up
		// first.
		p.assign(storecheck.ActionPreserve, unpreserved...)
		p.isWaiting = true
	case replicas[source].State != replicaGood:
		p.assign(storecheck.ActionRestore, source) // make the damaged files the source for the other nodes
	case len(replicas) >= stream.Replicas:
		// The source is good, and only needs more votes. A held replica is one whose files and log have been set aside,
		// so it doesn't run. It can restart empty.
		p.assign(storecheck.ActionReplace, replicas.nodesIn(replicaHeld)...)
	default:
		// With a node missing, a held replica needs its old log back, because an empty replica's vote counts only if
		// all three vote. If it has no log, no election is possible.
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
