package apply

import (
	"context"
	"errors"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// Files makes a healthy cluster match the operator's files and the installed binaries. It reports whether a node had to
// change. The caller must not hold the cluster's lock.
func Files(ctx context.Context, c *local.Cluster) (hasChanged bool, err error) {
	d := &driver{Cluster: c}
	var r *rollout.Rollout
	err = c.WithLock(ctx, func() error {
		isDue, err := d.isAnythingDue(ctx)
		if err != nil || !isDue {
			return err
		}
		if d.changes, err = PendingChanges(c); err != nil {
			return err
		}
		r, err = d.plan(ctx)
		return err
	})
	if err != nil || r == nil {
		return false, err
	}

	for _, warning := range r.Plan.Warnings {
		c.WarnOnce(warning)
	}

	// The changes that a stopped node has got at its start are waiting for the audit log already.
	changes := slices.DeleteFunc(applied.Texts(d.changes), func(text string) bool { return slices.Contains(c.Unaudited(), text) })
	return true, audit(ctx, c, changes, func() error { return d.run(ctx, r) })
}

// Restart restarts the processes of one node, and waits until its nats-server accepts connections. Unless the node is
// failing or its server is stopped, the cluster must be able to do without it.
func Restart(ctx context.Context, c *local.Cluster, node string) error {
	n, err := c.CheckRestart(ctx, node)
	if err != nil {
		return err
	}
	if !c.IsRunning(node, local.NATSServer) || c.IsFailing(ctx, n) {
		return c.Restart(ctx, node)
	}

	if stopped := stoppedServers(c); len(stopped) > 0 { // waiting wouldn't help
		return bus.E(bus.Unavailable, "nothing was stopped, because the cluster would lose its quorum: the server of %s is down", stopped[0]).
			WithHint("%s", bus.ShellLiteral(c.StartCommand()))
	}
	if c.IsServing(ctx, n) {
		if err := waitForOthers(ctx, c, node); err != nil {
			return err
		}
	}
	return c.Restart(ctx, node)
}

// waitForOthers waits until all nodes except the named one pass the readiness check.
func waitForOthers(ctx context.Context, c *local.Cluster, node string) error {
	g := newGate(c, c.Console)
	g.HasNoUsers = hasNoUsers(ctx, c)
	g.ToleratesDamage = true // a restart is one way to repair a node
	if err := g.WaitUntilHealthy(ctx, node); err != nil {
		return bus.E(bus.CodeOf(err), "nothing was stopped: %w", err).
			WithHint("%s. If the restart is meant to fix that, stop the whole cluster and start it again, beginning with: %s",
				c.WithDir("unibusctl local status"), c.WithDir("unibusctl local down"))
	}
	return nil
}

// plan returns the rollout that makes the nodes match the wanted files, or an error if it isn't allowed.
func (d *driver) plan(ctx context.Context) (*rollout.Rollout, error) {
	if 2*len(stoppedServers(d.Cluster)) > len(d.Inventory.Nodes) {
		return nil, bus.E(bus.Unavailable, "nothing was changed, because the cluster has no quorum: %s are stopped",
			strings.Join(stoppedServers(d.Cluster), " and ")).WithHint("%s", bus.ShellLiteral(d.StartCommand()))
	}

	d.console = d.Clone()
	r, err := rollout.New(ctx, newGate(d.Cluster, d.console), d)
	if err != nil {
		return nil, d.withLocalHint(err)
	}
	r.Repeat = d.StartCommand()
	return r, d.withLocalHint(r.Refusal)
}

// withLocalHint replaces the hint of an error about unavailable nodes, which is meant for three hosts.
func (d *driver) withLocalHint(err error) error {
	switch {
	case bus.CodeOf(err) != bus.Unavailable:
		return err
	case len(stoppedServers(d.Cluster)) > 0:
		return bus.E(bus.Unavailable, "%w", err).WithHint("%s", bus.ShellLiteral(d.StartCommand()))
	}
	return bus.E(bus.Unavailable, "%w", err).WithHint("%s. To make the change while the cluster is stopped, first run: %s",
		d.WithDir("unibusctl local status"), d.WithDir("unibusctl local down"))
}

// run carries out a rollout, and records which files the processes have afterwards.
func (d *driver) run(ctx context.Context, r *rollout.Rollout) error {
	if hasRestarts(r.Plan) {
		r.HasNoUsers = hasNoUsers(ctx, d.Cluster)
	} else {
		d.console.Invoked().Quiet = !d.Invoked().Verbose // reloads take only a moment, so don't list them
	}

	runErr := r.Run(ctx)
	_, isRolledBack := errors.AsType[*rollout.RolledBack](runErr)
	err := d.WithLock(context.WithoutCancel(ctx), func() error {
		for _, node := range r.Survivors {
			if err := d.ServerConfs().SaveWorkingConf(node); err != nil {
				return err
			}
		}
		if runErr != nil && !isRolledBack {
			return nil // the processes stay outdated, so the next start of the cluster restarts them
		}
		return d.markUpToDate()
	})
	switch {
	case isRolledBack:
		return runErr
	case runErr != nil:
		return d.withRewrittenHint(runErr)
	case err != nil:
		return err
	}
	return d.checkBehind(r.Plan.Behind())
}

// withRewrittenHint adapts the commands in the hint of a failed rollout, which are meant for systemd.
func (d *driver) withRewrittenHint(err error) error {
	busErr, ok := errors.AsType[*bus.Error](err)
	if !ok || busErr.Hint == "" {
		return err
	}
	hint := d.RewriteHint("" /* node */, busErr.Hint)
	if busErr.Code == bus.Unavailable { // the change may be what the cluster needs to pass the readiness check
		hint += ". To make the change while the cluster is stopped, first run: " + string(d.WithDir("unibusctl local down"))
	}
	return &clierr.OutcomeError{Err: bus.E(busErr.Code, "%w", err).WithHint("%s", bus.ShellLiteral(hint))}
}

// checkBehind returns an error if one of the nodes that a rollout couldn't update has a running server, which then lacks
// the change. It only warns about stopped servers.
func (d *driver) checkBehind(names []string) error {
	for _, node := range names {
		if d.IsRunning(node, local.NATSServer) {
			return &clierr.OutcomeError{Err: bus.E(bus.Unavailable, "the files were changed, but nats-server on node %s does not answer, "+
				"and has not loaded them", node).WithHint("%s, which restarts what has changed", d.WithDir("unibusctl local up"))}
		}
		d.Infof("WARNING: the server of %s is stopped, and gets the change when it starts.", node)
	}
	return nil
}

func hasRestarts(p rollout.Plan) bool {
	return slices.ContainsFunc(p.Steps, func(s rollout.Step) bool { return len(s.Restart) > 0 })
}

func stoppedServers(c *local.Cluster) []string {
	return slices.DeleteFunc(nodeNames(c.LocalNodes()), func(node string) bool { return c.IsRunning(node, local.NATSServer) })
}

func nodeNames(all []inventory.Node) (names []string) {
	for _, n := range all {
		names = append(names, n.Name)
	}
	return names
}

// hasNoUsers reports whether the cluster is known to be empty, as it is before a restore.
func hasNoUsers(ctx context.Context, c *local.Cluster) bool {
	live, err := c.Live(ctx, c.OperatorEndpoints())
	if err != nil {
		return false // the readiness check reports the problem
	}
	defer live.Close()
	return live.View.State().UserRecordCount() == 0
}

func endpoints(c *local.Cluster) nodes.Reach {
	reach := c.OperatorEndpoints()
	reach.SysSeed = c.SeedFile("sys")
	return reach
}

func newGate(c *local.Cluster, console dialog.Console) *gate.Gate {
	o := gate.Options{Endpoints: endpoints(c), Live: c.Live, Access: remote.Access{Local: c.Dir}, GateTimeout: c.Invoked().Timeout}
	o.LacksIgnoreFlag = true
	return gate.New(console, o, overLoopback(c.Inventory))
}

// overLoopback returns a copy of inv in which the local nodes have the loopback address, because their public name may
// not resolve to this host.
func overLoopback(inv *inventory.Inventory) *inventory.Inventory {
	result := *inv
	result.Nodes = slices.Clone(inv.Nodes)
	for i, n := range result.Nodes {
		if local.IsLocal(n) {
			result.Nodes[i].Public = local.Loopback
		}
	}
	return &result
}
