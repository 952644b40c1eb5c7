package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// forgetTimeout limits the removal of a dead node. It allows for a leader election, in case the dead node was the leader.
const forgetTimeout = 20 * time.Second

// RemoveNode removes a dead node from the JetStream cluster, after asking for confirmation. It rejects a node that is
// running.
func RemoveNode(ctx context.Context, c dialog.Console, reach nodes.Reach, log *operation.Log, node string) error {
	plan := func(ctx context.Context) (operation.Plan, error) { return planRemoval(ctx, c, reach, node) }
	return operation.Run(ctx, c, operation.Operation{Action: "cluster.forget", Log: log, Plan: plan})
}

// planRemoval returns the plan that removes a dead node from the JetStream cluster. It fails if the node is still
// running, or if the remaining nodes have no quorum.
func planRemoval(ctx context.Context, c dialog.Console, reach nodes.Reach, node string) (operation.Plan, error) {
	ctx, cancel := c.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return operation.Plan{}, err
	}
	defer nc.Close()

	servers, err := sys.Servers(ctx, nc, 0 /* wait for any number of servers */)
	if err != nil {
		return operation.Plan{}, err
	}

	running := serverNames(servers)
	if slices.Contains(running, node) {
		return operation.Plan{}, bus.E(bus.Conflict, "cannot remove the node while %s is running: the other servers are connected to it",
			node).WithHint("stop unibus-nats on %s first, if you want to remove it", node)
	}
	if len(running) < 2 {
		return operation.Plan{}, bus.E(bus.Unavailable, "too few nodes are running: only %s answers, and removing a node needs a quorum of two",
			strings.Join(running, ", ")).WithHint("unibusctl cluster status")
	}

	// Find out whether there are application accounts, whose streams may have only one replica. That is needed only for
	// a warning, so errors are ignored.
	accounts, _ := sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: running}.Run(ctx)
	return operation.Plan{
		Show: func() {
			if len(accounts.Accounts) > 0 {
				c.Infof("WARNING: any application stream whose only replica is on %s will be lost with that node; "+
					"unibusctl cluster status lists these streams", node)
			}
		},
		Question: fmt.Sprintf("forget %s permanently? The node will be removed from the cluster, and can only rejoin with an empty JetStream store",
			node),
		Terms:   running, // the confirmed plan is rejected if the set of running nodes changes
		Changes: []string{"forget " + node},
		Act: func(ctx context.Context, _ remote.Lock) error {
			if err := removePeer(ctx, reach, node, cmp.Or(c.Invoked().Timeout, forgetTimeout)); err != nil {
				return err
			}

			// The deferred call prints this advice after the result.
			if !c.Invoked().JSON {
				defer c.Infof("the loss of one more node would stop the cluster: start a new node with an empty store directory soon")
			}
			return c.PrintResult(map[string]any{"forgotten": node, "left": running}, "forgot %s: left are %s", node, strings.Join(running, ", "))
		},
	}, nil
}

// forgetNode removes a node that is known to be dead from the JetStream cluster. It succeeds if the node was already
// removed.
func forgetNode(ctx context.Context, reach nodes.Reach, node string) error {
	if err := removePeer(ctx, reach, node, forgetTimeout); bus.CodeOf(err) != bus.NotFound {
		return err
	}
	return nil
}

// removePeer asks the servers to remove node from the JetStream cluster. It returns a bus.NotFound error if the node
// isn't a member.
func removePeer(ctx context.Context, reach nodes.Reach, node string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()
	return sys.RemovePeer(ctx, nc, node)
}
