package resync

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// This file repairs a stream that is complete on only one node, which the operator chooses with --from.

// sourceRetryTimeout is how long findStreamDamageWithRetry retries. It allows for a node's restart.
const sourceRetryTimeout = 4 * time.Minute

// differencesFromSource returns the differences between an application stream's replicas that would be resolved by
// replacing node's replica with a copy of the one on source. It returns an error if source itself may be missing
// messages. It doesn't matter whether the third replica is incomplete.
func differencesFromSource(source, node string, c compare.AppComparison) (toRepair []replica.Difference, err error) {
	// c.Incomplete lists the replicas whose message counts fall short. If it has node but not source, the copy helps
	// whatever a difference says. That matters if two replicas are missing different numbers of messages, because the
	// difference then names no node.
	isBehindSource := slices.Contains(c.Incomplete, node) && !slices.Contains(c.Incomplete, source)

	for _, d := range c.Differences {
		// d.Node is the one replica that is missing the messages, and d.Holder the only one that has them. Either may
		// be empty. If d.Node is the third replica, the difference is ignored unless the first case applies.
		switch {
		case d.Holder == source, d.Node == node, isBehindSource: // the copy brings node messages that it lacks
			toRepair = append(toRepair, d)
		case d.Node == "", d.Node == source: // source is missing messages, or it is unclear which replica is
			return nil, bus.E(bus.Conflict, "node %s is not a safe source, because its replica of stream %s may be incomplete too: %s",
				source, c.Stream, d.Found).
				WithHint("unibusctl cluster check --deep")
		}
	}
	return toRepair, nil
}

// findStreamDamageWithRetry compares the node's replica of the stream with the others, by calling findStreamDamage.
// It retries for a while if the cluster is unavailable when that is expected:
//
//   - If the operator chose a source node: once one of two incomplete replicas has been resynced, the other node restarts
//     to repair its own.
//   - After the replica was replaced: a leader that may be missing messages hands over to the new replica.
func (s *streamRefill) findStreamDamageWithRetry(ctx context.Context) (refillResult, error) {
	mayRetry := s.Source != "" || s.isReplaced

	var log gate.WaitLog
	var deadline time.Time
	for {
		began := s.Now()
		result, err := s.findStreamDamage(ctx)
		if deadline.IsZero() || s.Now().Sub(began) > sourceRetryTimeout { // any attempt may wait for a long copy
			deadline = s.Now().Add(sourceRetryTimeout)
		}
		if !mayRetry || bus.CodeOf(err) != bus.Unavailable ||
			s.Now().After(deadline) || tick.Pause(ctx, pollInterval) != nil {
			return result, err
		}

		if log.IsDue(err.Error(), s.Now()) {
			s.Infof("waiting to compare the replicas again: %v", err)
		}
	}
}

// requireSourceLeads returns an error unless r.Source, the node that the operator chose to copy from, leads the stream.
// A new replica is always copied from the leader.
func (r *nodeRepair) requireSourceLeads(ctx context.Context, s bus.AppStream) error {
	nc, err := r.Reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()

	replicasByNode, err := appstream.ReplicasByNode(ctx, sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: []string{r.Source}}, s.Account)
	if err != nil || slices.ContainsFunc(replicasByNode[r.Source],
		func(held appstream.Replica) bool { return held.Name == s.Name && held.Leader == r.Source }) {
		return err
	}
	return bus.E(bus.Conflict, "node %s must be the leader of %s before the stream can be copied from it", r.Source, s.FullName()).
		WithHint("in that account: nats stream cluster step-down %s --preferred %s; then run this command again", s.Name, r.Source)
}
