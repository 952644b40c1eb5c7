package node

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/storecheck"
)

// copies are the replicas of one stream on the nodes that have described theirs.
type copies map[string]replicaCopy

// in returns the nodes whose copy has one of these states, sorted by name.
func (all copies) in(states ...copyState) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(node string) bool { return !slices.Contains(states, all[node].State) })
}

func (all copies) any(is func(replicaCopy) bool) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(all)), is)
}

func (all copies) isOverridden() bool {
	return all.any(func(c replicaCopy) bool { return c.Overridden })
}

// recoveryPlan is the next step for a stream with which a node has trouble.
type recoveryPlan struct {
	actions   map[string]storecheck.Action // by node
	isRoutine bool                         // the stream goes on without the nodes that act
	waits     bool                         // for a node that may have the good copy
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
// Replicas apply the same log, so they share their wrong verdicts. A log is therefore given up only beside a trusted copy
// that has all confirmed messages. If there is none, the best suspected one becomes trusted.
func planRecovery(name string, all copies) recoveryPlan {
	p := recoveryPlan{actions: map[string]storecheck.Action{}}
	good := all.in(copyGood)
	suspected := all.in(copySuspected)
	haveAllAnswered := len(all) >= stream.Replicas
	hasLeader := all.any(func(c replicaCopy) bool { return c.Leads })
	// The meta group has no messages that its leader could have lost, and no node can make that leader step down.
	isLeaderTrusted := all.any(func(c replicaCopy) bool { return c.Leads && c.State == copyGood }) ||
		(name == storecheck.MetaGroup && hasLeader && len(good) > 0)
	switch {
	case len(good) >= minServingPeers, isLeaderTrusted:
		p.isRoutine = true
		p.order(storecheck.Replace, all.in(copyHeld)...)
		for node, c := range all {
			if c.Marked && len(good) >= minServingPeers {
				p.order(storecheck.Replace, node)
			}
		}
		// One at a time, because two empty replicas would elect the third even if it lagged.
		if haveAllAnswered && len(suspected) > 0 && len(all.in(copyGood, copySuspected, copyDoubted)) == len(all) {
			p.order(storecheck.Replace, suspected[0])
		}
	case hasLeader:
		if haveAllAnswered && len(all.in(copySuspected, copyHeld)) == len(all) {
			p.order(storecheck.PutBack, slices.MinFunc(suspected, func(a, b string) int { return cmp.Compare(all[a].LostBytes, all[b].LostBytes) }))
		}
	case haveAllAnswered && len(all.in(copyFailed)) > 0: // nobody knows how far they had come
		p.order(storecheck.Restart, all.in(copyFailed)...)
	case haveAllAnswered, len(all) >= minServingPeers && all.isOverridden():
		p.planElection(all)
	default:
		p.waits = true
	}
	return p
}

// planElection makes the best copy of a stream without a leader one that can be elected.
func (p *recoveryPlan) planElection(all copies) {
	source := chooseSource(all)
	unpreserved := slices.DeleteFunc(all.in(copyGood), func(node string) bool { return all[node].Preserved })
	switch {
	case source == "":
		p.isLost = len(all.in(copyEmpty)) < len(all) // a new stream elects an empty replica
	case all[source].State != copyGood && len(unpreserved) > 0 && !all.isOverridden(): // it would delete what the source has lost
		p.order(storecheck.Preserve, unpreserved...)
		p.waits = true
	case all[source].State != copyGood:
		p.order(storecheck.PutBack, source)
	case len(all) >= stream.Replicas:
		p.order(storecheck.Replace, all.in(copyHeld)...)
	default: // the vote of an empty replica counts only if all three vote
		for _, node := range all.in(copyHeld) {
			if p.isLost = all[node].Position.Index == 0; !p.isLost {
				p.order(storecheck.PutLogBack, node)
			}
		}
	}
}

// chooseSource returns the node from whose copy a stream is recovered, or "". Of the copies that have all confirmed
// messages it is an unsuspected one, or else the one with the fewest losses.
func chooseSource(all copies) string {
	candidates := all.in(copyGood, copySuspected, copyDoubted, copySetAside, copyHeld)
	if stalled := all.in(copyStalled); len(stalled) >= stream.Replicas {
		// The others would delete what a stalled source lacks.
		most := all[slices.MaxFunc(stalled, func(a, b string) int { return cmp.Compare(all[a].LastSeq, all[b].LastSeq) })].LastSeq
		candidates = slices.DeleteFunc(stalled, func(node string) bool { return all[node].LastSeq < most })
	}
	confirmed := confirmedPosition(all)
	candidates = slices.DeleteFunc(candidates, func(node string) bool {
		return all[node].Position.Index == 0 || all[node].Position.Compare(confirmed) < 0
	})
	if len(candidates) == 0 {
		return ""
	}
	losses := func(c replicaCopy) int64 {
		if c.State == copyGood {
			return -1
		}
		return c.LostBytes
	}
	return slices.MinFunc(candidates, func(a, b string) int {
		return cmp.Or(cmp.Compare(losses(all[a]), losses(all[b])), all[b].Position.Compare(all[a].Position))
	})
}

// confirmedPosition returns a position that no confirmed entry comes after. Two replicas have each such entry, so that is
// the second newest, unless a log is missing or may have lost its end.
func confirmedPosition(all copies) storecheck.Position {
	var positions []storecheck.Position
	for _, c := range all {
		positions = append(positions, c.Position)
	}
	slices.SortFunc(positions, func(a, b storecheck.Position) int { return b.Compare(a) })
	if len(all) >= stream.Replicas && len(all.in(copyHeld, copyEmpty)) == 0 {
		return positions[1]
	}
	return positions[0]
}
