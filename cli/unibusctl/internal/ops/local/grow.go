package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/gitguard"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

// GrowOptions describes the cluster of three machines that a local cluster becomes.
type GrowOptions struct {
	Inventory  string // path of its inventory; secrets/, pki/ and the admin's key are copied beside it
	SSHConfig  string // file for ssh -F; may be empty
	Bin, Units string // as in deploy.Sources
	Dead       string // a moved node whose earlier machine is permanently switched off; may be empty

	IgnoresIncomplete bool // as in rollout.Options
}

// Move is the move of one node to a machine of its own.
type Move struct {
	Node string `json:"node"`
	SSH  string `json:"ssh"`
	Done bool   `json:"done"`
}

// GrowResult is the result of Grow.
type GrowResult struct {
	Moves   []Move // in the order in which they happen
	Profile string // name of the admin's new profile; empty without --yes
}

// growth is one run of Grow.
type growth struct {
	*Cluster
	GrowOptions
	target *inventory.Inventory
	hosts  []*remote.Host // in the order in which they move
	home   string         // the directory of the target inventory
}

// Grow moves the nodes to the machines of an inventory, one at a time, while the other two serve. Without --yes it only checks
// that this can work. After a failure it can be repeated.
//
// A moved node starts with an empty store under its old name, and copies the data from the others. It gets its final
// configuration at once, and so never needs a restart. The nodes that are still here keep their route ports on loopback, and
// connect to it.
func (c *Cluster) Grow(ctx context.Context, o GrowOptions) (result GrowResult, err error) {
	g, err := c.planGrowth(o)
	if err != nil {
		return result, err
	}
	c.Heading = g.target.Heading()
	if err := g.checkNoSingleReplicas(ctx); err != nil {
		return result, err
	}
	// The audit log is on this machine at first, and on the three in the end.
	reach := c.operatorEndpoints()
	reach.NATS = append(reach.NATS, nodes.Reach{}.ForInventory(g.target).NATS...)
	op := operation.Operation{Action: "cluster.grow", Hosts: g.hosts, Log: c.Log.At(reach), OnlyPlans: !c.Yes, Plan: g.plan}
	if err := operation.Run(ctx, c.Console, op); err != nil {
		return result, err
	}
	if c.Yes {
		if result.Profile, err = g.saveOperatorProfile(); err != nil {
			return result, err
		}
	}
	for _, h := range g.hosts {
		result.Moves = append(result.Moves, Move{Node: h.Name, SSH: h.SSH, Done: g.hasMoved(h)})
	}
	return result, nil
}

func (g *growth) plan(ctx context.Context) (operation.Plan, error) {
	plan := operation.Plan{Show: g.warnAboutLeftovers, Act: g.moveAll}
	for _, h := range g.hosts {
		if !g.hasMoved(h) {
			plan.Changes = append(plan.Changes, fmt.Sprintf("move %s to %s", h.Name, h.SSH))
		}
	}
	return plan, g.checkMachines(ctx)
}

func (c *Cluster) planGrowth(o GrowOptions) (g *growth, err error) {
	if err := c.loadInventory(); err != nil {
		return nil, err
	}
	if c.inventory == nil {
		return nil, bus.E(bus.NotFound, "there is no cluster in %s", c.Dir).WithHint("specify the cluster's directory with --dir")
	}
	g = &growth{Cluster: c, GrowOptions: o}
	if g.home, err = filepath.Abs(filepath.Dir(o.Inventory)); err != nil {
		return nil, err
	}
	if term.IsSameFile(g.home, c.Dir) {
		return nil, term.Usagef("the inventory for the three hosts must be outside of %s, because that directory is no longer used after the move",
			c.Dir)
	}
	if g.target, err = inventory.Read(o.Inventory); err != nil {
		return nil, err
	}
	if err := checkTarget(c.inventory, g.target); err != nil {
		return nil, err
	}
	if o.Dead != "" && !slices.ContainsFunc(g.target.Nodes, func(n inventory.Node) bool { return n.Name == o.Dead }) {
		return nil, term.Usagef("--dead needs the name of a node, but the inventory %s has no node %s", o.Inventory, term.Quote(o.Dead))
	}
	if g.hosts, err = remote.Hosts(g.target, remote.Access{SSHConfig: o.SSHConfig}); err != nil {
		return nil, err
	}
	// n1 is last, because it may stay on this machine, where it needs the ports that the local n1 has.
	slices.SortFunc(g.hosts, func(a, b *remote.Host) int { return strings.Compare(b.Name, a.Name) })
	return g, g.checkHome()
}

// checkTarget returns an error unless the nodes of target can take the places of those of current.
func checkTarget(current, target *inventory.Inventory) error {
	names := func(inv *inventory.Inventory) (all []string) {
		for _, n := range inv.Nodes {
			all = append(all, n.Name)
		}
		slices.Sort(all)
		return all
	}
	switch {
	case !slices.Equal(names(target), names(current)):
		return bus.E(bus.Invalid, "the inventory %s has the nodes %s, but nodes cannot be renamed: they must be %s", target.Path,
			strings.Join(names(target), ", "), strings.Join(names(current), ", "))
	case target.Cluster != current.Cluster:
		return bus.E(bus.Invalid, "the inventory %s needs UNIBUS_CLUSTER=%s: a node with a different cluster name cannot join",
			target.Path, current.Cluster)
	case target.StorageGB < current.StorageGB:
		return bus.E(bus.Invalid, "the inventory %s needs STORAGE_GB=%d or more, or the data may not fit", target.Path, current.StorageGB)
	}
	for _, n := range target.Nodes {
		if inventory.IsLoopback(n.Public) || inventory.IsLoopback(target.RouteHost(n)) {
			return bus.E(bus.Invalid, "%s:%d: %s has a loopback address, which other machines cannot reach", target.Path, n.Line, n.Name)
		}
	}
	return checkTargetHasAccounts(current, target)
}

// hasMoved reports whether the local node has already made way for the one on h.
func (g *growth) hasMoved(h *remote.Host) bool {
	n, _ := g.inventory.Node(h.Name) // checkTarget has compared the names
	return n.SSH == h.SSH
}

// checkMachines returns an error if a machine cannot take its node. It changes nothing.
func (g *growth) checkMachines(ctx context.Context) error {
	ownID, _ := os.ReadFile("/etc/machine-id") // without one, a conflict of ports shows at the gate
	var empty []string                         // nodes that have left this machine, and would start without data
	for i, h := range g.hosts {
		probe, err := h.Probe(ctx, nil)
		if err != nil {
			return err
		}
		if err := h.CheckDeployable(probe); err != nil {
			return err
		}
		if id := strings.TrimSpace(string(ownID)); id != "" && probe.MachineID == id && i < len(g.hosts)-1 {
			return bus.E(bus.Invalid, "%s:%d: host %s is the machine you are on. When the cluster moves, "+
				"only n1 can stay on this machine. The other nodes must move to other hosts",
				g.target.Path, h.Line, h.SSH).
				WithHint("swap the hosts of n1 and %s in the inventory", h.Name)
		}
		output, err := h.Run(ctx, "stored")
		if err != nil {
			return err
		}
		store := output.Get("store")
		if store != "" && !g.hasMoved(h) {
			return bus.E(bus.Conflict, "host %s already has data of a node in %s, which would get mixed up with this cluster's data", h.SSH, store).
				WithHint("choose another machine, or remove unibus from it: unibusctl help uninstall")
		}
		earlier, _ := g.inventory.Node(h.Name)
		if isLocal(earlier) {
			continue
		}
		if store == "" {
			empty = append(empty, h.Name)
		}
		if !g.hasMoved(h) {
			if err := checkStopped(earlier, tryConnect(ctx, earlier.NATSAddress()), g.Dead == h.Name); err != nil {
				return err
			}
		}
	}
	return checkOneEmpty(empty)
}

// checkOneEmpty returns an error if several nodes would start without data. A repeated run starts all moved nodes before the
// first gate, and two empty replicas are a majority that can overrule the one with the data.
func checkOneEmpty(empty []string) error {
	if len(empty) < 2 {
		return nil
	}
	return bus.E(bus.Conflict, "nodes %s would start without data at the same time, which can lose all data in the cluster",
		strings.Join(empty, " and ")).
		WithHint("restore the previous rows in the inventory, start those hosts, and then change one row per run")
}

// checkStopped returns an error unless a moved node is known to be stopped on its earlier machine. connectErr is the result of
// connecting to it. A timeout proves nothing: the node may still be reachable for the others.
func checkStopped(earlier inventory.Node, connectErr error, isDeclaredDead bool) error {
	switch {
	case connectErr == nil:
		return bus.E(bus.Conflict, "node %s was already moved to %s, and is still running there", earlier.Name, earlier.SSH).
			WithHint("ssh %s systemctl disable --now unibus.target", earlier.SSH)
	case remote.IsRefused(connectErr), isDeclaredDead:
		return nil
	}
	return bus.E(bus.Conflict, "node %s was already moved to %s, and may still be running there: %w", earlier.Name, earlier.SSH, connectErr).
		WithHint("make sure that it never starts there again, then repeat the command with --dead %s", earlier.Name)
}

func tryConnect(ctx context.Context, address string) error {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return err
}

// warnAboutLeftovers names what the local cluster has and the grown one will lack.
func (g *growth) warnAboutLeftovers() {
	for _, s := range []service{authcallout, membership} {
		if term.Exists(g.settingsFile(s)) {
			g.Infof("WARNING: the settings in %s won't be copied to the new hosts. Add them on each host first: "+
				"systemctl edit --force unibus-%s",
				g.settingsFile(s), s)
		}
	}
	for _, name := range g.inventory.APIAuthorities {
		if !slices.Contains(g.target.APIAuthorities, name) {
			g.Infof("WARNING: API_AUTHORITIES in %s doesn't include %s, so requests through that load balancer will be rejected", g.target.Path, name)
		}
	}
	first, _ := g.inventory.Node("n1")
	next, _ := g.target.Node("n1")
	keepsAddress := slices.Contains(next.Addresses(), first.Public) && next.Ports.API == first.Ports.API
	if isLocal(first) && !keepsAddress {
		g.Infof("WARNING: no node will remain at %s. Update this address in your webhook senders. Users who are offline during the "+
			"move will also need to update their profiles.",
			first.APIURL())
	}
}

func (g *growth) moveAll(ctx context.Context, lock remote.Lock) error {
	if err := g.stage(ctx); err != nil {
		return err
	}
	for _, h := range g.hosts { // an earlier run may have ended in the middle of a move
		if n, _ := g.inventory.Node(h.Name); !isLocal(n) {
			if err := g.switchOver(ctx, lock, h); err != nil {
				return g.withResumeHint(err, h)
			}
		}
	}
	if err := g.waitForGate(ctx, 0, g.hosts); err != nil {
		return bus.E(bus.CodeOf(err), "cannot move a node while the cluster is not healthy: %w", err).
			WithHint("%s", g.withDir("unibusctl local status"))
	}
	for i, h := range g.hosts {
		if g.hasMoved(h) {
			continue
		}
		if err := g.checkNoSingleReplicas(ctx); err != nil { // programs go on creating streams
			return err
		}
		began := g.Now()
		g.Infof("%s: moving to %s", h.Name, h.SSH)
		err := g.switchOver(ctx, lock, h)
		if err == nil {
			err = g.waitForGate(ctx, rollout.NewNodeTimeout, g.hosts[i+1:])
		}
		if err != nil {
			return g.withResumeHint(err, h)
		}
		g.Infof("%s: has all data, after %s", h.Name, term.FormatDuration(g.Now().Sub(began).Round(time.Second)))
	}
	return nil
}

func (g *growth) withResumeHint(err error, h *remote.Host) error {
	return &term.OutcomeError{Err: bus.E(cmp.Or(bus.CodeOf(err), bus.Internal), "the move stopped at %s; "+
		"the other two nodes still serve clients: %w",
		h.Name, err).
		WithHint("check that the machines reach each other's ports, read journalctl -u 'unibus-*' on %s, and repeat the command", h.SSH)}
}

// stage installs programs and configuration on all machines. It starts nothing.
func (g *growth) stage(ctx context.Context) error {
	if err := gitguard.Protect(g.Inventory, gitguard.Secrets{Made: []string{g.inHome("secrets"), g.inHome("pki")}}); err != nil {
		return err
	}
	if err := g.copyKeys(); err != nil {
		return err
	}
	for _, n := range g.target.Nodes {
		if _, err := g.homePKI().Ensure(g.issuer(), g.target, n); err != nil {
			return err
		}
	}
	g.Infof("Installing binaries and configuration on the three hosts ...")
	silent := *g.Console // its diff and its next steps are those of a new cluster
	silent.Out = term.NewScreen(io.Discard)
	silent.Quiet = true
	silent.JSON = true
	return deploy.Stage(ctx, &silent, deploy.Options{Inventory: g.Inventory, SSHConfig: g.SSHConfig},
		deploy.Sources{Secrets: g.inHome("secrets"), PKI: string(g.homePKI()), Bin: g.Bin, Units: g.Units})
}

// switchOver stops the local node, and only then starts its successor: two servers must never have the same name.
func (g *growth) switchOver(ctx context.Context, lock remote.Lock, h *remote.Host) error {
	row := h.Node
	row.Private = g.target.RouteHost(h.Node) // the local inventory routes over private addresses
	if err := g.retireAsOwner(row); err != nil {
		return err
	}
	if err := g.loadInventory(); err != nil {
		return err
	}
	_, err := lock.On(h).Change(ctx, "start")
	return err
}

// retireAsOwner runs Retire in a process of the directory's owner, because root grows the cluster of the service. An interrupt
// does not reach that process.
func (g *growth) retireAsOwner(successor inventory.Node) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.Stat(g.Dir)
	if err != nil {
		return err
	}
	cmd := exec.Command(self, "local", "node", "--quiet", "--dir", g.Dir, "retire", successor.Name, formatRow(successor))
	cmd.Env = []string{"PATH=" + g.Getenv("PATH")}
	cmd.Dir = g.Dir
	detachAsOwner(cmd, dir)
	if output, err := cmd.CombinedOutput(); err != nil {
		problem, _, _ := strings.Cut(string(output), "\n")
		return bus.E(bus.Internal, "cannot stop the local node %s: %w: %s",
			successor.Name, err, strings.TrimPrefix(problem, term.Program+": "))
	}
	return nil
}

// waitForGate waits until all three nodes, wherever they are now, have all data. See rollout.Options for stallTimeout.
// A stream with only one complete copy is an error as long as one of the next nodes has yet to be stopped for its move.
func (g *growth) waitForGate(ctx context.Context, stallTimeout time.Duration, next []*remote.Host) error {
	_, err := rollout.WaitHealthy(ctx, g.Console, rollout.Options{
		Inventory: g.inventory.Path, GateTimeout: g.Timeout, StallTimeout: stallTimeout, Live: g.Live, WaitsForAccounts: true,
		IgnoresIncomplete: g.IgnoresIncomplete || !slices.ContainsFunc(next, func(h *remote.Host) bool { return !g.hasMoved(h) }),
		Endpoints:         nodes.Reach{CA: g.homeCAFile(), OpsSeed: g.inHome("secrets", "ops.nk"), SysSeed: g.inHome("secrets", "sys.nk")},
	})
	return err
}

// Retire stops a node permanently, and makes the remaining ones connect to its successor, whose row of the inventory is given.
// The node's store stays on the disk.
func (c *Cluster) Retire(ctx context.Context, node, row string) error {
	return c.withLock(ctx, func() error {
		if c.inventory == nil {
			return c.noClusterError()
		}
		i := slices.IndexFunc(c.inventory.Nodes, func(n inventory.Node) bool { return n.Name == node })
		if i < 0 || !strings.HasPrefix(row, node+" ssh=") {
			return term.Usagef("%s is not a valid inventory row for the node that replaces %s", term.Quote(row), term.Quote(node))
		}
		old := c.inventory.Nodes[i]
		before := formatRows(c.inventory.Nodes)
		rows := slices.Clone(before)
		rows[i] = row
		if err := c.writeRows(rows); err != nil { // first, so that nothing starts the node again
			return err
		}
		if err := c.stop(ctx, nodeKeys(node)); err != nil {
			return err
		}
		if isLocal(old) && tryConnect(ctx, net.JoinHostPort(loopback, strconv.Itoa(old.Ports.Monitor))) == nil {
			return errors.Join(bus.E(bus.Conflict, "port %d of node %s is still in use by an unknown process (one not recorded in %s)",
				old.Ports.Monitor, node, c.path(stateFile)), c.writeRows(before))
		}
		if err := c.reloadRoutes(); err != nil {
			return err
		}
		return cmp.Or(c.saveProfile(), c.writeDescription())
	})
}

// reloadRoutes renders the configuration again, and makes the servers load it. Services that were current stay so, because they
// load all that a move changes.
func (c *Cluster) reloadRoutes() error {
	before, err := c.digests()
	if err != nil {
		return err
	}
	if err := c.configure(); err != nil {
		return err
	}
	for _, n := range c.localNodes() {
		if err := c.reloadServer(n.Name); err != nil {
			return err
		}
	}
	return c.keepCurrent(before)
}

// keepCurrent updates the recorded digest of each process that was up to date, because it has loaded all changes since then.
// before holds the digests from before these changes.
func (c *Cluster) keepCurrent(before map[string]string) error {
	after, err := c.digests()
	if err != nil {
		return err
	}
	for key, p := range c.state.Processes {
		if p.Digest == before[key] {
			p.Digest = after[key]
			c.state.Processes[key] = p
		}
	}
	return c.saveState()
}
