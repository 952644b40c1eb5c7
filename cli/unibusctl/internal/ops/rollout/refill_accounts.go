package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/copyprogress"
)

// appLosses returns how a node's replica of a stream of an application account differs from the others. It returns an error if
// replacing that replica could copy a loss, or destroy messages that no other replica has. mayDiscard allows the latter.
func appLosses(node string, c compare.AppComparison, mayDiscard bool) (own []replica.Difference, err error) {
	for _, d := range c.Differences {
		lacksInPair := c.Replicas == 2 && d.Holder != "" && d.Holder != node
		// If a replica is missing from the comparison, it may have the same messages as the holder, which is
		// then not the only one.
		hasOneHolder := d.Holder != "" && len(c.Nodes) == c.Replicas
		isSurplus := hasOneHolder && d.Holder == node
		switch {
		case d.Node == node, lacksInPair, isSurplus && mayDiscard:
			own = append(own, d)
		case isSurplus:
			return nil, bus.E(bus.Conflict, "cannot erase this node's data and copy it from its peers: "+
				"node %s has messages of %s that no other node has, which a refill would destroy: %s",
				node, c.Stream, d.Found).
				WithHint("%s. To accept their loss, repeat the command with --discard-last-copies",
					bus.ShellLiteral(compare.DescribeRescue(d)))
		case d.Lags && (hasOneHolder || mayDiscard): // a server that was killed may keep an expired message for ever
		case d.Lags:
			return nil, bus.E(bus.Unavailable, "cannot rebuild this node from its peers, because "+
				"the other nodes do not have the same data yet: %s: %s", c.Stream, d.Found).
				WithHint("repeat the command later. To continue anyway and risk losing messages, add --discard-last-copies")
		default:
			return nil, bus.E(bus.Conflict, "cannot refill this node (replace its data with a copy from the other nodes). "+
				"The other nodes' replicas differ, so one may have lost messages, and a refill could spread a loss: %s: %s",
				c.Stream, d.Found).
				WithHint("unibusctl cluster check --deep")
		}
	}
	return own, nil
}

// collectAppLosses is appLosses for all streams of which the node has, or should have, a replica. It returns only certain damage:
// a program that scales a stream makes a replica lag, and that is no reason to empty a node.
func collectAppLosses(node string, compared []compare.AppComparison, mayDiscard bool) (own []replica.Difference, err error) {
	for _, c := range compared {
		if c.Replicas == 0 {
			return nil, bus.E(bus.Unavailable, "the replicas of stream %s cannot be compared: %s",
				c.Stream, c.Why).WithHint("repeat the command when the cluster is less busy")
		}
		if c.Replicas < stream.Replicas && !slices.Contains(c.Nodes, node) {
			continue
		}
		if c.Differences, err = appLosses(node, c, mayDiscard); err != nil {
			return nil, err
		}
		own = append(own, c.Damage()...)
		// A stream without a leader has no replica that works, so it is left to checkLastCopies.
		isUnchecked := c.Replicas >= stream.Replicas && !c.Leaderless && !hasComparedOthers(node, c)
		if isUnchecked && !mayDiscard {
			return nil, bus.E(bus.Unavailable, "the other nodes' replicas of %s could not be compared, and a refill could spread a loss"+
				" by overwriting this node's data with an incomplete copy", c.Stream).
				WithHint("unibusctl cluster check --deep. To continue anyway and risk losing messages, " +
					"repeat the command with --discard-last-copies")
		}
	}
	return own, nil
}

// hasComparedOthers reports whether the replicas on two other nodes were compared.
func hasComparedOthers(node string, c compare.AppComparison) bool {
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n string) bool { return n == node })
	return c.Compared != compare.NotCompared && !c.ReadFailed && len(others) >= stream.Replicas-1
}

// requireAllRead returns an error if a stream of which the node has, or should have, a replica is unread. The node can then not be
// said to have the same data as the others.
func requireAllRead(node string, compared []compare.AppComparison) error {
	for _, c := range compared {
		concernsNode := c.Replicas >= stream.Replicas || slices.Contains(c.Nodes, node)
		if concernsNode && c.IsUnread() {
			return bus.E(bus.Unavailable, "could not read stream %s to verify that the replica on node %s is complete: %s", c.Stream, node, c.Why).
				WithHint("repeat the command; if this stream still can't be read: unibusctl cluster refill %s --stream %s", node, c.Stream)
		}
	}
	return nil
}

// requireAppNotices returns an error unless the nodes can tell a stream of an application account from others of its name.
func (g *healthGate) requireAppNotices(ctx context.Context) error {
	nc, err := g.endpoints.DialOps(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	level, err := stream.ClusterLevel(ctx, stream.JetStream(nc))
	if err == nil && level < stream.Level10 {
		return bus.E(bus.Conflict, "the cluster's storage format version (its level) is too old: "+
			"repairing a single application stream needs a cluster of level %d, and this one has level %d",
			stream.Level10, level).WithHint("unibusctl cluster rollout finish")
	}
	return err
}

// errFewReplicas is what findAppDamage returns for a stream that has no two other replicas to copy from.
var errFewReplicas = bus.E(bus.Conflict, "the stream has fewer than three replicas")

// findAppDamage is findStreamDamage for a stream of an application account.
func (g *healthGate) findAppDamage(ctx context.Context, node string, s bus.AppStream) (refillResult, error) {
	result := refillResult{Node: node, Stream: s.FullName(), Differences: []replica.Difference{}, Missing: []string{}}
	isStuck, err := g.waitForAppReplica(ctx, copyprogress.ReplicaID{Node: node, Stream: s.FullName()})
	if err != nil {
		return result, err
	}
	g.Infof("comparing the replicas of %s", s.FullName())
	compared := compare.AppStream(ctx, g.endpoints, s)
	if len(compared) == 0 {
		return result, bus.E(bus.NotFound, "stream %s does not exist", s.FullName())
	}
	c := compared[0]
	if i := slices.IndexFunc(compared, func(c compare.AppComparison) bool { return c.Replicas == 0 }); i >= 0 {
		c = compared[i] // some streams could not be listed, and the silent server may hold this one
	}
	result.holders = c.Nodes
	if err := checkComparedWithOthers(node, s, c, isStuck); err != nil {
		return result, err
	}
	own, err := appLosses(node, c, g.DiscardsLastCopies)
	if g.Source != "" {
		own, err = lossesAgainst(g.Source, node, c)
	}
	result.Differences = append(result.Differences, own...)
	if !slices.Contains(c.Nodes, node) {
		result.Missing = []string{c.Stream}
	}
	if c.Compared == compare.ByCounts {
		result.Unjudged = []compare.AppComparison{c}
	}
	return result, err
}

// checkComparedWithOthers returns an error unless the replicas of two other nodes were compared, and the node's own too. The
// node's own replica may be absent if its server says that it is stuck.
func checkComparedWithOthers(node string, s bus.AppStream, c compare.AppComparison, isStuck bool) error {
	switch {
	case c.Replicas > 0 && c.Replicas < stream.Replicas:
		return errFewReplicas
	case c.Compared == compare.NotCompared, c.ReadFailed:
		return bus.E(bus.Unavailable, "the replicas of stream %s cannot be compared, so none was replaced: %s", s.FullName(), c.Why).
			WithHint("unibusctl account show %s", s.Account)
	case !hasComparedOthers(node, c):
		return bus.E(bus.Unavailable, "cannot replace this node's replica of %s: two other replicas must agree first, "+
			"but only the replicas on %s could be compared", c.Stream,
			strings.Join(c.Nodes, " and ")).WithHint("unibusctl account show %s", s.Account)
	case !slices.Contains(c.Nodes, node) && !isStuck:
		return bus.E(bus.Unavailable, "node %s did not answer in time when asked about stream %s. The node's data may be intact, "+
			"so its store was not changed",
			node, c.Stream).
			WithHint("repeat the command when the cluster is less busy")
	}
	return nil
}

// waitForAppReplica waits until a replica is current, or has made no progress for a while. isStuck is set in the second case.
func (g *healthGate) waitForAppReplica(ctx context.Context, id copyprogress.ReplicaID) (isStuck bool, err error) {
	wait := newCopyWait(g.Now())
	var log WaitLog
	for {
		survey, late, err := g.pollCopyProgress(ctx, wait, id.Node)
		why := survey.describeSilent(g.inventory, "")
		if err != nil {
			why = "the servers do not answer: " + err.Error()
		}
		if why != "" {
			return false, bus.E(bus.Unavailable, "%s. The JetStream store on node %s may be intact, so it was not erased",
				why, id.Node).WithHint("unibusctl cluster status")
		}
		late = slices.DeleteFunc(late, func(r lateReplica) bool { return r.ReplicaID != id })
		if len(late) == 0 || g.Now().Sub(wait.lastCopiedAt) >= accountsGracePeriod {
			return len(late) > 0, nil
		}
		why = cmp.Or(describeCopy(late, false), late[0].String())
		if log.IsDue(why, g.Now()) {
			g.Infof("waiting until %s has caught up: %s", id.Node, why)
		}
		if stream.Pause(ctx, gatePollInterval) != nil {
			return false, bus.E(bus.Unavailable, "node %s has not caught up yet: %s", id.Node, why).WithHint("repeat the command later")
		}
	}
}

func (s *streamRefill) planAcceptLoss(result refillResult) operation.Plan {
	change := fmt.Sprintf("keep %s as it is, and end the warning of %s about it", result.Stream, s.host.Name)
	return operation.Plan{
		Show: func() {
			s.Infof("Stream %s has fewer than three replicas, so the nodes cannot repair it. "+
				"Only a restore from a backup can bring back lost messages", result.Stream)
		},
		Question: change + "?",
		Changes:  []string{change},
		Act:      func(ctx context.Context, lock remote.Lock) error { return s.acceptLoss(ctx, lock, s.host, result) },
	}
}

// acceptLoss ends a node's warning about a stream that has too few replicas for a repair.
func (g *healthGate) acceptLoss(ctx context.Context, lock remote.Lock, h *remote.Host, result refillResult) error {
	inUse, err := lock.On(h).ClearDamage(ctx, result.Stream)
	if err != nil {
		return err
	}
	if inUse {
		return bus.E(bus.Conflict, "cannot clear the stream's warning yet, because node %s is about to replace its replica of %s",
			h.Name, result.Stream).
			WithHint("unibusctl cluster status")
	}
	if len(result.holders) > 0 && !slices.Contains(result.holders, h.Name) {
		return g.PrintResult(result, "%s has no replica of %s, and keeps nothing of it; the stream is on %s", h.Name, result.Stream,
			strings.Join(result.holders, " and "))
	}
	return g.PrintResult(result, "%s stays as it is; the warning of %s about it ends within seconds", result.Stream, h.Name)
}
