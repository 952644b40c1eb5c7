package gate

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/copyprogress"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// This file waits for one node to catch up with its peers, before a resync compares their replicas.

// stallTimeout is how long a lagging server may go without copying before it counts as stalled. It may have lost a
// stream, or its Raft log may be damaged.
const stallTimeout = time.Minute

// WaitForCatchUp waits until a node's server has caught up with its peers, or has copied nothing for stallTimeout. Both
// count as success. While a server is catching up, its replicas may be missing messages without being corrupt, so
// comparing them would be misleading.
func (g *Gate) WaitForCatchUp(ctx context.Context, node string) error {
	ctx, cancel := g.WithWaitTimeout(ctx, NewNodeTimeout)
	defer cancel()

	wait := newCopyWait(g.Now())
	var log WaitLog
	for {
		survey, lagging, err := g.pollCopyProgress(ctx, wait, node)
		if err != nil {
			return err
		}
		backlog, err := catchUpStatus(node, survey.storeFaults)
		if err != nil || backlog == "" || g.Now().Sub(wait.lastCopiedAt) > stallTimeout {
			return err
		}

		backlog = cmp.Or(describeCopy(lagging, false /* isStalled */), backlog)
		if log.IsDue(backlog, g.Now()) {
			g.Infof("waiting until %s has caught up: %s", node, backlog)
		}
		if tick.Pause(ctx, PollInterval) != nil {
			return bus.E(bus.Unavailable, "node %s is still copying data from the other nodes: %s", node, backlog).WithHint("repeat the command later")
		}
	}
}

// catchUpStatus describes what a node's server has yet to replicate, or returns "" if it has caught up. It returns an
// error if the server didn't respond, because a stopped server may still have all its data.
func catchUpStatus(node string, faultsByNode map[string][]sys.StoreFault) (backlog string, err error) {
	faults, answered := faultsByNode[node]
	if !answered {
		return "", bus.E(bus.Unavailable, "nats-server on %s is not running, so its JetStream store can't be checked. "+
			"The store may be intact", node).
			WithHint("on %s: systemctl start unibus.target; then the same command", node)
	}

	// Prefer a copy in progress, and otherwise use the first fault. A failed write isn't a matter of catching up.
	for _, f := range faults {
		if f.Kind == sys.FaultCopying || (f.Kind != sys.FaultWriteFailed && backlog == "") {
			backlog = f.Detail
		}
	}
	return backlog, nil
}

// WaitForAppReplica waits until a replica of an application stream is current, or its node has copied nothing for
// accountsGracePeriod. isStuck is true in the second case. It fails if any server doesn't respond.
func (g *Gate) WaitForAppReplica(ctx context.Context, id copyprogress.ReplicaID) (isStuck bool, err error) {
	wait := newCopyWait(g.Now())
	var log WaitLog
	for {
		survey, lagging, err := g.pollCopyProgress(ctx, wait, id.Node)
		reason := survey.describeUnresponsive(g.Cluster, "") // "": no node is excepted
		if err != nil {
			reason = "the servers do not answer: " + err.Error()
		}
		if reason != "" {
			return false, bus.E(bus.Unavailable, "%s. The JetStream store on node %s can't be checked, and may be intact",
				reason, id.Node).WithHint("unibusctl cluster status")
		}

		lagging = slices.DeleteFunc(lagging, func(r laggingReplica) bool { return r.ReplicaID != id })
		if len(lagging) == 0 || g.Now().Sub(wait.lastCopiedAt) >= accountsGracePeriod {
			return len(lagging) > 0, nil
		}

		reason = cmp.Or(describeCopy(lagging, false /* isStalled */), lagging[0].String())
		if log.IsDue(reason, g.Now()) {
			g.Infof("waiting until %s has caught up: %s", id.Node, reason)
		}
		if tick.Pause(ctx, PollInterval) != nil {
			return false, bus.E(bus.Unavailable, "node %s has not caught up yet: %s", id.Node, reason).WithHint("repeat the command later")
		}
	}
}
