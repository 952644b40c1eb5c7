package node

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/storecheck"
)

// copies are the replicas of one stream on the nodes that have described theirs.
type copies map[string]replicaStatus

// in returns the nodes whose copy has one of these states, sorted by name.
func (cs copies) in(states ...replicaState) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(cs)), func(node string) bool { return !slices.Contains(states, cs[node].State) })
}

func (cs copies) any(is func(replicaStatus) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(cs)), is)
}

func (cs copies) isOverridden() bool {
	return cs.any(func(c replicaStatus) bool { return c.Overridden })
}

func (cs copies) hasLeader() bool {
	return cs.any(func(c replicaStatus) bool { return c.Leads })
}

// areAll reports whether every copy has one of these states.
func (cs copies) areAll(states ...replicaState) bool { return len(cs.in(states...)) == len(cs) }

// recoveryPlan is the next step for a stream with which a node has trouble.
type recoveryPlan struct {
	actions   map[string]storecheck.Action // by node
	isRoutine bool                         // the stream goes on without the nodes that act
	waits     bool                         // it waits for a node that may have the good copy
	isLost    bool                         // no copy could be elected
}

func (p *recoveryPlan) order(action storecheck.Action, nodes ...string) {
	for _, node := range nodes {
		p.actions[node] = action
	}
}

// planRecovery decides what becomes of the suspected replicas of a stream. It does no I/O. All nodes compute the same
// plan from the same reports, and each carries out its own part.
//
// Replicas apply the same log, so a check that wrongly suspects one may suspect all. A log is therefore discarded only if a
// trusted copy has all confirmed messages. If there is no such copy, the best suspected one becomes trusted.
func planRecovery(name string, all copies) recoveryPlan {
	p := recoveryPlan{actions: map[string]storecheck.Action{}}
	good := all.in(replicaGood)
	suspected := all.in(replicaDamaged)
	haveAllReported := len(all) >= stream.Replicas
	hasGoodLeader := all.any(func(c replicaStatus) bool { return c.Leads && c.State == replicaGood })
	// Any leader of the meta group will do: that group has no messages that it could have lost, and no node can make it step down.
	isWorkingMetaGroup := name == storecheck.MetaGroup && all.hasLeader() && len(good) > 0
	switch {
	case len(good) >= minServingPeers, hasGoodLeader, isWorkingMetaGroup:
		p.isRoutine = true
		p.order(storecheck.ActionReplace, all.in(replicaHeld)...)
		for node, c := range all {
			if c.Marked && len(good) >= minServingPeers {
				p.order(storecheck.ActionReplace, node)
			}
		}
		// Replace one replica at a time, because two empty replicas would elect the third even if it lagged.
		if haveAllReported && len(suspected) > 0 && all.areAll(replicaGood, replicaDamaged, replicaUntrusted) {
			p.order(storecheck.ActionReplace, suspected[0])
		}
	case all.hasLeader():
		if haveAllReported && all.areAll(replicaDamaged, replicaHeld) {
			byLostBytes := func(a, b string) int { return cmp.Compare(all[a].LostBytes, all[b].LostBytes) }
			p.order(storecheck.ActionRestore, slices.MinFunc(suspected, byLostBytes))
		}
	case haveAllReported && len(all.in(replicaFailed)) > 0: // their positions are unknown until they run again
		p.order(storecheck.ActionRestart, all.in(replicaFailed)...)
	case haveAllReported, len(all) >= minServingPeers && all.isOverridden():
		p.planElection(all)
	default:
		p.waits = true
	}
	return p
}

// planElection plans for a stream without a leader, so that its best copy can be elected.
func (p *recoveryPlan) planElection(all copies) {
	source := chooseSource(all)
	unpreserved := slices.DeleteFunc(all.in(replicaGood), func(node string) bool { return all[node].Preserved })
	switch {
	case source == "":
		p.isLost = !all.areAll(replicaEmpty) // if all are empty, the stream is new, and elects an empty replica
	case all[source].State != replicaGood && len(unpreserved) > 0 && !all.isOverridden():
		// Once the good copies follow the source, they delete the messages that the source has lost. So preserve them first.
		p.order(storecheck.ActionPreserve, unpreserved...)
		p.waits = true
	case all[source].State != replicaGood:
		p.order(storecheck.ActionRestore, source)
	case len(all) >= stream.Replicas:
		p.order(storecheck.ActionReplace, all.in(replicaHeld)...)
	default: // the vote of an empty replica counts only if all three vote
		for _, node := range all.in(replicaHeld) {
			p.isLost = all[node].Position.Index == 0
			if !p.isLost {
				p.order(storecheck.ActionRestoreLog, node)
			}
		}
	}
}

// chooseSource returns the node from whose copy a stream is recovered, or "". Among the copies that have all
// confirmed messages it prefers an unsuspected copy, and otherwise takes the copy with the fewest losses.
func chooseSource(all copies) string {
	candidates := all.in(replicaGood, replicaDamaged, replicaUntrusted, replicaSetAside, replicaHeld)
	if stalled := all.in(replicaStalled); len(stalled) >= stream.Replicas {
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
func confirmedPosition(all copies) storecheck.Position {
	var positions []storecheck.Position
	for _, c := range all {
		positions = append(positions, c.Position)
	}
	slices.SortFunc(positions, func(a, b storecheck.Position) int { return b.Compare(a) })
	if len(all) >= stream.Replicas && len(all.in(replicaHeld, replicaEmpty)) == 0 {
		return positions[1]
	}
	return positions[0]
}
