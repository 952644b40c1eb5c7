package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

const (
	// reloadTimeout limits the reload of one server. recoveryTimeout limits the time until the cluster has recovered,
	// which includes leader elections and the clients' reconnect delay.
	reloadTimeout        = 15 * time.Second
	recoveryTimeout      = 60 * time.Second
	recoveryPollInterval = 100 * time.Millisecond
)

// Reload makes the servers reload their configuration, one at a time, after asking for confirmation. It reloads
// onlyNodes in the given order, or all running servers if that is empty. It needs neither ssh nor an inventory, and so
// can't check the files beforehand.
func Reload(ctx context.Context, c dialog.Console, o Options, onlyNodes []string, dryRun bool) error {
	var change string
	plan := func(ctx context.Context) (operation.Plan, error) {
		running, err := listServers(ctx, o.Endpoints, 0 /* number of servers unknown */)
		if err != nil {
			return operation.Plan{}, err
		}
		toReload, err := selectServers(onlyNodes, running)
		if err != nil {
			return operation.Plan{}, err
		}

		change = "reload " + strings.Join(toReload, ", ") + ", one after the other"
		return operation.Plan{
			Refusal:  checkAllRunning(ctx, o.Endpoints, running),
			Question: change + "?",
			Terms:    serverNames(running), // the plan is rejected if these change after the confirmation
			Changes:  []string{change},
			Act: func(ctx context.Context, _ remote.Lock) error {
				return reloadEach(ctx, c, o, toReload, running)
			},
		}, nil
	}

	err := operation.Run(ctx, c, operation.Operation{Action: "cluster.reload", Log: o.Log, OnlyPlans: dryRun, Plan: plan})
	if err == nil && dryRun {
		return c.PrintPlan(change)
	}
	return err
}

// checkAllRunning returns an error unless all nodes are ready. reach may have the addresses of only some, so it also
// counts the running servers.
func checkAllRunning(ctx context.Context, reach nodes.Reach, running []sys.Server) error {
	if err := reach.AllReady(ctx); err != nil {
		return err
	}
	if len(running) < stream.Replicas {
		return bus.E(bus.Unavailable, "a reload needs all servers, but only these answer: %s", strings.Join(serverNames(running), ", ")).
			WithHint("unibusctl cluster status")
	}
	return nil
}

// listServers returns the servers that are currently running. It fails if expected isn't 0, and fewer respond.
func listServers(ctx context.Context, reach nodes.Reach, expected int) ([]sys.Server, error) {
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.Servers(ctx, nc, expected)
}

// reloadEach reloads the servers in toReload one at a time, and prints the results. running lists all running servers.
func reloadEach(ctx context.Context, c dialog.Console, o Options, toReload []string, running []sys.Server) error {
	g := &gate.Gate{Console: c, Options: o.Options, Cluster: &inventory.Inventory{}, Reach: o.Endpoints}
	var all []NodeFacts
	for _, s := range running {
		g.Cluster.Nodes = append(g.Cluster.Nodes, inventory.Node{Name: s.Name})
		varz, err := natsServices{o.Endpoints}.varz(ctx, s.Name)
		if err != nil {
			return err
		}
		all = append(all, NodeFacts{Host: &remote.Host{Name: s.Name}, Running: varz})
	}

	p := &preset{gate: allReady, stoppedAt: func(node string, err error) error {
		return stoppedReloadAt(c, toReload[slices.Index(toReload, node):], err)
	}}
	for _, node := range toReload {
		p.steps = append(p.steps, Step{Node: node, Reload: true})
	}
	r, err := planPreset(ctx, g, all, p)
	if err != nil {
		return err
	}
	if r.facts.accountsErr != nil {
		return r.facts.accountsErr
	}
	defer reportSharesSince(ctx, g, r.facts.accounts)

	results := []reloadResult{}
	p.around = func(_ context.Context, _ Step, do func() error) error {
		if err := do(); err != nil {
			return err
		}
		results = append(results, r.reloaded)
		if !c.Invoked().JSON {
			c.Printf("%s", formatReloadResult(r.reloaded))
		}
		return nil
	}
	if err := r.Run(ctx); err != nil || !c.Invoked().JSON {
		return err
	}
	return c.Print(map[string]any{"reloaded": results}, nil)
}

// stoppedReloadAt wraps the error with which the first of the remaining nodes has failed, and adds the command to
// continue.
func stoppedReloadAt(c dialog.Console, remaining []string, err error) error {
	if len(remaining) > 1 {
		c.Infof("not reloaded: %s", strings.Join(remaining[1:], ", "))
	}

	var resumeArgs []string
	for _, node := range remaining {
		resumeArgs = append(resumeArgs, "--node", node)
	}
	return bus.E(bus.CodeOf(err), "%s: %w", remaining[0], err).
		WithHint("unibusctl cluster status. If you have edited local.conf on %s, check it and that server's log. "+
			"Then: unibusctl cluster reload %s", remaining[0], resumeArgs)
}

// formatReloadResult returns a line that says how long a reload took and how many clients it disconnected.
func formatReloadResult(r reloadResult) string {
	s := fmt.Sprintf("reloaded %s: ready in %d ms", r.Node, r.ReadyMS)
	switch {
	case r.ClientsMissing:
		return s + fmt.Sprintf("; of %d clients some did not come back, at most %d were missing", r.Clients, r.Dropped)
	case r.Dropped > 0:
		return s + fmt.Sprintf("; %d of %d clients were cut off and back after %d ms", r.Dropped, r.Clients, r.ReconnectMS)
	}
	return s + fmt.Sprintf("; none of %d clients was cut off", r.Clients)
}

// selectServers returns the names of the servers to reload: those in named, or all running servers if named is empty.
// It returns an error if a named server isn't running.
func selectServers(named []string, running []sys.Server) ([]string, error) {
	all := serverNames(running)
	if len(named) == 0 {
		return all, nil
	}

	for _, n := range named {
		if !slices.Contains(all, n) {
			return nil, bus.E(bus.NotFound, "cannot reload the requested node: no server %s answers; the running servers are %s", wording.Quote(n),
				strings.Join(all, ", ")).WithHint("unibusctl cluster status")
		}
	}
	return named, nil
}

func serverNames(servers []sys.Server) (out []string) {
	for _, s := range servers {
		out = append(out, s.Name)
	}
	return out
}
