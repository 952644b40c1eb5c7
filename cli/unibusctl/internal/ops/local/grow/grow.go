package grow

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// TargetHosts describes the three-host cluster that a local cluster moves to.
type TargetHosts struct {
	TargetFile string // path of its inventory; secrets/, pki/ and the admin's key are copied beside it
	SSHConfig  string // file for ssh -F; may be empty
	Bin, Units string // as in deploy.Sources
	Dead       string // a moved node whose previous host is permanently switched off; may be empty

	IgnoresIncomplete bool // as in gate.Options
}

// Move describes the move of one node to its own host.
type Move struct {
	Node string `json:"node"`
	SSH  string `json:"ssh"`
	Done bool   `json:"done"`
}

// Result is the result of Run.
type Result struct {
	Moves   []Move // in the order in which they happen
	Profile string // name of the admin's new profile; empty without --yes
}

// growth is one call of Run, which moves a local cluster's nodes to separate hosts.
type growth struct {
	TargetHosts
	*local.Cluster
	target    *inventory.Inventory // the inventory of the new hosts
	hosts     []*remote.Host       // in the order in which they move
	targetDir string               // the directory of the target inventory
}

// Run moves the local cluster's nodes to the separate hosts listed in o.TargetFile, one at a time, while the other two
// serve clients. Without --yes it only checks that this can work. After a failure it can be run again.
//
// A moved node starts with an empty store under its old name, and copies the data from its peers. It gets its final
// configuration immediately, so it needs no restart. The nodes that are still local keep their route ports on loopback,
// and connect to it.
func Run(ctx context.Context, c *local.Cluster, o TargetHosts) (result Result, err error) {
	g, err := newGrowth(c, o)
	if err != nil {
		return result, err
	}
	if err := c.Conversion().CheckConverted(ctx); err != nil {
		return result, err
	}
	if err := c.LoadState(); err != nil {
		return result, err
	}
	if err := c.ServerConfs().CheckNoConfEdit(); err != nil {
		return result, err
	}
	c.Invoked().Heading = g.target.Heading()
	if err := g.checkNoSingleReplicas(ctx); err != nil {
		return result, err
	}
	// The audit log moves with the nodes, so try both the local and the new addresses.
	endpoints := c.OperatorEndpoints()
	endpoints.NATS = append(endpoints.NATS, nodes.Reach{}.ForInventory(g.target).NATS...)
	check := c.LeftoversCheck()
	check.Reach = endpoints
	if err := check.Run(ctx, leftovers.Added(c.Inventory.AccountNames(), g.target.AccountNames())); err != nil {
		return result, err
	}

	op := operation.Operation{Action: "cluster.grow", Hosts: g.hosts, Log: c.Log.At(endpoints), OnlyPlans: !c.Invoked().Yes, Plan: g.plan}
	if err := operation.Run(ctx, c.Console, op); err != nil {
		return result, err
	}

	if c.Invoked().Yes {
		if result.Profile, err = g.saveOperatorProfile(); err != nil {
			return result, err
		}
	}

	for _, h := range g.hosts {
		result.Moves = append(result.Moves, Move{Node: h.Name, SSH: h.SSH, Done: g.hasMovedTo(h)})
	}
	return result, nil
}

// plan lists the moves that remain, and checks that the new hosts can take their nodes.
func (g *growth) plan(ctx context.Context) (operation.Plan, error) {
	plan := operation.Plan{Show: g.warnAboutLeftovers, Act: g.moveAll}
	for _, h := range g.hosts {
		if !g.hasMovedTo(h) {
			plan.Changes = append(plan.Changes, fmt.Sprintf("move %s to %s", h.Name, h.SSH))
		}
	}
	return plan, g.checkHosts(ctx)
}

// newGrowth reads the local and the target inventory, and checks that the local cluster can move to the target's hosts.
// It doesn't contact those hosts.
func newGrowth(c *local.Cluster, o TargetHosts) (g *growth, err error) {
	if err := c.LoadInventory(); err != nil {
		return nil, err
	}
	if c.Inventory == nil {
		return nil, bus.E(bus.NotFound, "there is no cluster in %s", c.Dir).WithHint("specify the cluster's directory with --dir")
	}

	g = &growth{Cluster: c, TargetHosts: o}
	if g.targetDir, err = filepath.Abs(filepath.Dir(o.TargetFile)); err != nil {
		return nil, err
	}
	if localfile.IsSameFile(g.targetDir, c.Dir) {
		return nil, clierr.Usagef("the inventory for the three hosts must be outside of %s, because that directory is no longer used after the move",
			c.Dir)
	}

	if g.target, err = inventory.Read(o.TargetFile); err != nil {
		return nil, err
	}
	if err := checkTarget(c.Inventory, g.target); err != nil {
		return nil, err
	}
	if o.Dead != "" && !slices.ContainsFunc(g.target.Nodes, func(n inventory.Node) bool { return n.Name == o.Dead }) {
		return nil, clierr.Usagef("--dead needs the name of a node, but the inventory %s has no node %s", o.TargetFile, wording.Quote(o.Dead))
	}

	if g.hosts, err = remote.Hosts(g.target, remote.Access{SSHConfig: o.SSHConfig}); err != nil {
		return nil, err
	}
	// Move n1 last, because it may stay on this host, where it needs the ports of the local n1.
	slices.SortFunc(g.hosts, func(a, b *remote.Host) int { return strings.Compare(b.Name, a.Name) })
	return g, g.checkTargetDir()
}

// hasMovedTo reports whether the local inventory already shows the node as moved to host h.
func (g *growth) hasMovedTo(h *remote.Host) bool {
	n, _ := g.Inventory.Node(h.Name) // checkTarget has compared the names
	return n.SSH == h.SSH
}

// moveAll installs unibus on the new hosts, and then moves the nodes there one at a time. After each move, it waits
// until the node has copied all data.
func (g *growth) moveAll(ctx context.Context, lock remote.Lock) error {
	if err := g.stage(ctx); err != nil {
		return err
	}

	// An earlier run may have been interrupted in the middle of a move, so repeat the switch for nodes that are no
	// longer local.
	for _, h := range g.hosts {
		if n, _ := g.Inventory.Node(h.Name); !local.IsLocal(n) {
			if err := g.switchOver(ctx, lock, h); err != nil {
				return g.withResumeHint(err, h)
			}
		}
	}

	if err := g.waitUntilReady(ctx, 0 /* default stallTimeout */, g.hosts); err != nil {
		return bus.E(bus.CodeOf(err), "cannot move a node while the cluster is not healthy: %w", err).
			WithHint("%s", g.WithDir("unibusctl local status"))
	}

	for i, h := range g.hosts {
		if g.hasMovedTo(h) {
			continue
		}
		if err := g.checkNoSingleReplicas(ctx); err != nil { // applications may have created streams since the last check
			return err
		}

		began := g.Now()
		g.Infof("%s: moving to %s", h.Name, h.SSH)
		err := g.switchOver(ctx, lock, h)
		if err == nil {
			err = g.waitUntilReady(ctx, gate.NewNodeTimeout, g.hosts[i+1:])
		}
		if err != nil {
			return g.withResumeHint(err, h)
		}
		g.Infof("%s: has all data, after %s", h.Name, wording.FormatDuration(g.Now().Sub(began).Round(time.Second)))
	}
	return nil
}

func (g *growth) withResumeHint(err error, h *remote.Host) error {
	return &clierr.OutcomeError{Err: bus.E(cmp.Or(bus.CodeOf(err), bus.Internal), "the move stopped at %s; "+
		"the other two nodes still serve clients: %w",
		h.Name, err).
		WithHint("check that the machines reach each other's ports, read journalctl -u 'unibus-*' on %s, and repeat the command", h.SSH)}
}

// stage copies the cluster's keys beside the target inventory, issues certificates for the new hosts, and installs
// binaries and configuration on them. It starts nothing.
func (g *growth) stage(ctx context.Context) error {
	// Keep the keys out of Git.
	if err := gitguard.Protect(g.TargetFile, gitguard.Secrets{Made: []string{g.targetPath("secrets"), g.targetPath("pki")}}); err != nil {
		return err
	}
	if err := g.copyKeys(); err != nil {
		return err
	}

	for _, n := range g.target.Nodes {
		if _, err := g.targetPKI().Ensure(g.Issuer(), g.target, n); err != nil {
			return err
		}
	}

	g.Infof("Installing binaries and configuration on the three hosts ...")

	// Suppress Stage's output, because its diff and next steps are meant for a new cluster.
	silent := g.WithoutResults()
	silent.Invoked().Quiet = true
	silent.Invoked().JSON = true

	// The empty hosts can't show that they join a cluster that has formed.
	o := deploy.Options{Inventory: g.TargetFile, SSHConfig: g.SSHConfig, AddsOwnRoute: g.Conversion().ReadLevel(ctx) >= stream.Level13}
	return deploy.Stage(ctx, silent, o,
		deploy.Sources{Secrets: g.targetPath("secrets"), PKI: string(g.targetPKI()), Bin: g.Bin, Units: g.Units})
}

// switchOver stops the local node, and then starts its replacement on host h. The order matters, because two servers
// must never run with the same name.
func (g *growth) switchOver(ctx context.Context, lock remote.Lock, h *remote.Host) error {
	row := h.Node
	row.Private = g.target.RouteHost(h.Node) // the local inventory uses private addresses for routes
	if err := g.retireAsOwner(row); err != nil {
		return err
	}
	if err := g.LoadInventory(); err != nil {
		return err
	}

	_, err := lock.On(h).Change(ctx, "start")
	return err
}

// retireAsOwner stops the local node that successor replaces, by running Retire in a child process. That process runs
// as the owner of the cluster's directory, because root may be moving a service user's cluster. It is detached, so an
// interrupt doesn't reach it.
func (g *growth) retireAsOwner(successor inventory.Node) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dirInfo, err := os.Stat(g.Dir)
	if err != nil {
		return err
	}

	cmd := exec.Command(self, "local", "node", "--quiet", "--dir", g.Dir, "retire", successor.Name, local.FormatRow(successor))
	cmd.Env = []string{"PATH=" + g.Getenv("PATH")}
	cmd.Dir = g.Dir
	proc.DetachAsOwner(cmd, dirInfo)

	if output, err := cmd.CombinedOutput(); err != nil {
		problem, _, _ := strings.Cut(string(output), "\n")
		return bus.E(bus.Internal, "cannot stop the local node %s: %w: %s",
			successor.Name, err, strings.TrimPrefix(problem, dialog.Program+": "))
	}
	return nil
}

// waitUntilReady waits, while a local cluster is moving to separate hosts, until all three nodes are healthy and have
// all data. upcomingHosts are the hosts whose turn is still to come. stallTimeout limits how long copying may make no
// progress, and 0 selects the default.
func (g *growth) waitUntilReady(ctx context.Context, stallTimeout time.Duration, upcomingHosts []*remote.Host) error {
	_, err := gate.WaitHealthy(ctx, g.Console, gate.Options{
		Inventory: g.Inventory.Path, GateTimeout: g.Invoked().Timeout, StallTimeout: stallTimeout, Live: g.Live, WaitsForAccounts: true,
		// A stream with just one complete replica is a danger only if we are going to stop another node. So ignore such
		// streams if the operator says so, or if all upcoming hosts have their nodes already (none is still waiting).
		IgnoresIncomplete: g.IgnoresIncomplete || !slices.ContainsFunc(upcomingHosts, func(h *remote.Host) bool { return !g.hasMovedTo(h) }),
		Endpoints:         nodes.Reach{CA: g.targetCAFile(), OpsSeed: g.targetPath("secrets", "ops.nk"), SysSeed: g.targetPath("secrets", "sys.nk")},
	})
	return err
}
