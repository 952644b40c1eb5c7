package node

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/storecheck"
)

// replicaSet are the replicas of one stream on the nodes that have described theirs.
type replicaSet map[string]replicaStatus

// nodesIn returns the nodes whose copy has one of these states, sorted by name.
func (cs replicaSet) nodesIn(states ...replicaState) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(cs)), func(node string) bool { return !slices.Contains(states, cs[node].State) })
}

func (cs replicaSet) anyReplica(is func(replicaStatus) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(cs)), is)
}

func (cs replicaSet) isOverridden() bool {
	return cs.anyReplica(func(c replicaStatus) bool { return c.Overridden })
}

func (cs replicaSet) hasLeader() bool {
	return cs.anyReplica(func(c replicaStatus) bool { return c.Leads })
}

// areAll reports whether every copy has one of these states.
func (cs replicaSet) areAll(states ...replicaState) bool {
	return len(cs.nodesIn(states...)) == len(cs)
}

// recoveryPlan is the next step for a stream with which a node has trouble.
type recoveryPlan struct {
	actions   map[string]storecheck.Action // by node
	isRoutine bool                         // the stream goes on without the nodes that act
	isWaiting bool                         // it waits for a node that may have the good copy
	isLost    bool                         // no copy could be elected
}

func (p *recoveryPlan) assign(action storecheck.Action, nodes ...string) {
	for _, node := range nodes {
		p.actions[node] = action
	}
}

// planRecovery decides what becomes of the suspected replicas of a stream. It does no I/O. All nodes compute the same
// plan from the same reports, and each carries out its own part.
//
// Replicas apply the same log, so a check that wrongly suspects one may suspect all. A log is therefore discarded only if a
// trusted copy has all confirmed messages. If there is no such copy, the best suspected one becomes trusted.
func planRecovery(name string, all replicaSet) recoveryPlan {
	p := recoveryPlan{actions: map[string]storecheck.Action{}}
	good := all.nodesIn(replicaGood)
	suspected := all.nodesIn(replicaDamaged)
	haveAllReported := len(all) >= stream.Replicas
	hasGoodLeader := all.anyReplica(func(c replicaStatus) bool { return c.Leads && c.State == replicaGood })
	// Any leader of the meta group will do: that group has no messages that it could have lost, and no node can make it step down.
	isWorkingMetaGroup := name == storecheck.MetaGroup && all.hasLeader() && len(good) > 0
	switch {
	case len(good) >= minServingPeers, hasGoodLeader, isWorkingMetaGroup:
		p.isRoutine = true
		p.assign(storecheck.ActionReplace, all.nodesIn(replicaHeld)...)
		for node, c := range all {
			if c.Marked && len(good) >= minServingPeers {
				p.assign(storecheck.ActionReplace, node)
			}
		}
		// Replace one replica at a time, because two empty replicas would elect the third even if it lagged.
		if haveAllReported && len(suspected) > 0 && all.areAll(replicaGood, replicaDamaged, replicaUntrusted) {
			p.assign(storecheck.ActionReplace, suspected[0])
		}
	case all.hasLeader():
		if haveAllReported && all.areAll(replicaDamaged, replicaHeld) {
			byLostBytes := func(a, b string) int { return cmp.Compare(all[a].LostBytes, all[b].LostBytes) }
			p.assign(storecheck.ActionRestore, slices.MinFunc(suspected, byLostBytes))
		}
	case haveAllReported && len(all.nodesIn(replicaFailed)) > 0: // their positions are unknown until they run again
		p.assign(storecheck.ActionRestart, all.nodesIn(replicaFailed)...)
	case haveAllReported, len(all) >= minServingPeers && all.isOverridden():
		p.planElection(all)
	default:
		p.isWaiting = true
	}
	return p
}

// planElection plans for a stream without a leader, so that its best copy can be elected.
func (p *recoveryPlan) planElection(all replicaSet) {
	source := chooseSource(all)
	unpreserved := slices.DeleteFunc(all.nodesIn(replicaGood), func(node string) bool { return all[node].Preserved })
	switch {
	case source == "":
		p.isLost = !all.areAll(replicaEmpty) // if all are empty, the stream is new, and elects an empty replica
	case all[source].State != replicaGood && len(unpreserved) > 0 && !all.isOverridden():
		// Once the good copies follow the source, they delete the messages that the source has lost. So preserve them first.
		p.assign(storecheck.ActionPreserve, unpreserved...)
		p.isWaiting = true
	case all[source].State != replicaGood:
		p.assign(storecheck.ActionRestore, source)
	case len(all) >= stream.Replicas:
		p.assign(storecheck.ActionReplace, all.nodesIn(replicaHeld)...)
	default: // the vote of an empty replica counts only if all three vote
		for _, node := range all.nodesIn(replicaHeld) {
			p.isLost = all[node].Position.Index == 0
			if !p.isLost {
				p.assign(storecheck.ActionRestoreLog, node)
			}
		}
	}
}

// chooseSource returns the node from whose copy a stream is recovered, or "". Among the copies that have all
// confirmed messages it prefers an unsuspected copy, and otherwise takes the copy with the fewest losses.
func chooseSource(all replicaSet) string {
	candidates := all.nodesIn(replicaGood, replicaDamaged, replicaUntrusted, replicaSetAside, replicaHeld)
	if stalled := all.nodesIn(replicaStalled); len(stalled) >= stream.Replicas {
		// Choose the stalled replica with the newest message, because the other replicas delete whatever the source lacks.
		var newest uint64
		for _, node := range stalled {
			newest = max(newest, all[node].LastSeq)
		}
		candidates = slices.DeleteFunc(stalled, func(node string) bool { return all[node].LastSeq < newest })
	}
	confirmed := confirmedPosition(all)
	candidates = slices.DeleteFunc(candidates, func(node string) bool {
		return all[node].Position.Index == 0 || all[node].Position.Compare(confirmed) < 0
	})
	if len(candidates) == 0 {
		return ""
	}
	losses := func(c replicaStatus) int64 {
		if c.State == replicaGood {
			return -1
		}
		return c.LostBytes
	}
	return slices.MinFunc(candidates, func(a, b string) int {
		return cmp.Or(cmp.Compare(losses(all[a]), losses(all[b])), all[b].Position.Compare(all[a].Position))
	})
}

// confirmedPosition returns an upper bound on the position of the last confirmed log entry. Every confirmed entry is on two
// replicas, so the bound is the second newest position. If a log is missing or may have lost its end, it is the newest.
func confirmedPosition(all replicaSet) storecheck.Position {
	var positions []storecheck.Position
	for _, c := range all {
		positions = append(positions, c.Position)
	}
	slices.SortFunc(positions, func(a, b storecheck.Position) int { return b.Compare(a) })
	if len(all) >= stream.Replicas && len(all.nodesIn(replicaHeld, replicaEmpty)) == 0 {
		return positions[1]
	}
	return positions[0]
}
