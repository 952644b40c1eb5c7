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
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// GrowOptions describes the three-host cluster that a local cluster moves to.
type GrowOptions struct {
	Inventory  string // path of its inventory; secrets/, pki/ and the admin's key are copied beside it
	SSHConfig  string // file for ssh -F; may be empty
	Bin, Units string // as in deploy.Sources
	Dead       string // a moved node whose previous host is permanently switched off; may be empty

	IgnoresIncomplete bool // as in rollout.Options
}

// Move describes the move of one node to its own host.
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

// growth is one run of Grow, which moves a local cluster's nodes to separate hosts.
type growth struct {
	*Cluster
	GrowOptions
	target    *inventory.Inventory // the inventory of the new hosts
	hosts     []*remote.Host       // in the order in which they move
	targetDir string               // the directory of the target inventory
}

// Grow moves the local cluster's nodes to the separate hosts listed in o.Inventory, one at a time, while the other two
// serve clients. Without --yes it only checks that this can work. After a failure it can be run again.
//
// A moved node starts with an empty store under its old name, and copies the data from its peers. It gets its final
// configuration immediately, so it needs no restart. The nodes that are still local keep their route ports on loopback,
// and connect to it.
func (c *Cluster) Grow(ctx context.Context, o GrowOptions) (result GrowResult, err error) {
	g, err := c.newGrowth(o)
	if err != nil {
		return result, err
	}
	if err := c.checkConverted(ctx); err != nil {
		return result, err
	}
	if err := c.loadState(); err != nil {
		return result, err
	}
	if err := c.checkNoConfEdit(); err != nil {
		return result, err
	}
	c.Heading = g.target.Heading()
	if err := g.checkNoSingleReplicas(ctx); err != nil {
		return result, err
	}
	// The audit log moves with the nodes, so try both the local and the new addresses.
	endpoints := c.operatorEndpoints()
	endpoints.NATS = append(endpoints.NATS, nodes.Reach{}.ForInventory(g.target).NATS...)
	check := c.leftoversCheck()
	check.Reach = endpoints
	if err := check.Run(ctx, leftovers.Added(c.inventory.AccountNames(), g.target.AccountNames())); err != nil {
		return result, err
	}

	op := operation.Operation{Action: "cluster.grow", Hosts: g.hosts, Log: c.Log.At(endpoints), OnlyPlans: !c.Yes, Plan: g.plan}
	if err := operation.Run(ctx, c.Console, op); err != nil {
		return result, err
	}

	if c.Yes {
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
func (c *Cluster) newGrowth(o GrowOptions) (g *growth, err error) {
	if err := c.loadInventory(); err != nil {
		return nil, err
	}
	if c.inventory == nil {
		return nil, bus.E(bus.NotFound, "there is no cluster in %s", c.Dir).WithHint("specify the cluster's directory with --dir")
	}

	g = &growth{Cluster: c, GrowOptions: o}
	if g.targetDir, err = filepath.Abs(filepath.Dir(o.Inventory)); err != nil {
		return nil, err
	}
	if localfile.IsSameFile(g.targetDir, c.Dir) {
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
		return nil, term.Usagef("--dead needs the name of a node, but the inventory %s has no node %s", o.Inventory, wording.Quote(o.Dead))
	}

	if g.hosts, err = remote.Hosts(g.target, remote.Access{SSHConfig: o.SSHConfig}); err != nil {
		return nil, err
	}
	// Move n1 last, because it may stay on this host, where it needs the ports of the local n1.
	slices.SortFunc(g.hosts, func(a, b *remote.Host) int { return strings.Compare(b.Name, a.Name) })
	return g, g.checkTargetDir()
}

// checkTarget returns an error unless the nodes in the inventory target can replace those of the local cluster,
// current.
func checkTarget(current, target *inventory.Inventory) error {
	sortedNames := func(inv *inventory.Inventory) (all []string) {
		for _, n := range inv.Nodes {
			all = append(all, n.Name)
		}
		slices.Sort(all)
		return all
	}

	switch {
	case !slices.Equal(sortedNames(target), sortedNames(current)):
		return bus.E(bus.Invalid, "the inventory %s has the nodes %s, but nodes cannot be renamed: they must be %s", target.Path,
			strings.Join(sortedNames(target), ", "), strings.Join(sortedNames(current), ", "))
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

// hasMovedTo reports whether the local inventory already shows the node as moved to host h.
func (g *growth) hasMovedTo(h *remote.Host) bool {
	n, _ := g.inventory.Node(h.Name) // checkTarget has compared the names
	return n.SSH == h.SSH
}

// checkHosts runs before a local cluster's nodes are moved to their own hosts, and changes nothing. It returns an error
// if one of the new hosts can't take its node, or if resuming an interrupted move would be unsafe.
func (g *growth) checkHosts(ctx context.Context) error {
	localMachineID, _ := os.ReadFile("/etc/machine-id") // if this fails, a port conflict shows up in the readiness check
	var emptyNodes []string                             // nodes that have left this host, and would start without data

	for i, h := range g.hosts {
		probe, err := h.Probe(ctx, nil)
		if err != nil {
			return err
		}
		if err := h.CheckDeployable(probe); err != nil {
			return err
		}

		// Only the node that moves last, n1, may stay on this host.
		if id := strings.TrimSpace(string(localMachineID)); id != "" && probe.MachineID == id && i < len(g.hosts)-1 {
			return bus.E(bus.Invalid, "%s:%d: host %s is the machine you are on. When the cluster moves, "+
				"only n1 can stay on this machine. The other nodes must move to other hosts",
				g.target.Path, h.Line, h.SSH).
				WithHint("swap the hosts of n1 and %s in the inventory", h.Name)
		}

		// Ask the host whether it has a node's data, and where. That is fine only if an earlier run moved this node
		// there.
		output, err := h.Run(ctx, "stored")
		if err != nil {
			return err
		}
		dataDir := output.Get("store")
		if dataDir != "" && !g.hasMovedTo(h) {
			return bus.E(bus.Conflict, "host %s already has data of a node in %s, which would get mixed up with this cluster's data", h.SSH, dataDir).
				WithHint("choose another machine, or remove unibus from it: unibusctl help uninstall")
		}

		// Nothing more can go wrong for a node that is still on this machine.
		entry, _ := g.inventory.Node(h.Name)
		if isLocal(entry) {
			continue
		}

		// An earlier run has moved the node: either to h, or to another host that the operator has since replaced with
		// h.
		if dataDir == "" {
			emptyNodes = append(emptyNodes, h.Name)
		}
		if !g.hasMovedTo(h) {
			// It went to another host, so it must not still be running there. g.Dead names a node whose previous host
			// the user has declared to be off for good.
			if err := checkStopped(entry, tryConnect(ctx, entry.NATSAddress()), g.Dead == h.Name); err != nil {
				return err
			}
		}
	}

	return checkAtMostOneEmpty(emptyNodes)
}

// checkAtMostOneEmpty returns an error if several nodes would start without data. A resumed run starts all moved nodes
// before its first readiness check, and two empty replicas are a majority that can overrule the one with the data.
func checkAtMostOneEmpty(emptyNodes []string) error {
	if len(emptyNodes) < 2 {
		return nil
	}
	return bus.E(bus.Conflict, "nodes %s would start without data at the same time, which can lose all data in the cluster",
		strings.Join(emptyNodes, " and ")).
		WithHint("restore the previous rows in the inventory, start those hosts, and then change one row per run")
}

// checkStopped returns an error unless a node that was moved before is known to be stopped on that previous host.
// connectErr is the result of connecting to it. A refused connection counts as stopped, but a timeout doesn't, because
// its peers may still reach it.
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

// warnAboutLeftovers warns about what won't carry over from the local cluster to the new hosts: service settings, load
// balancer names and n1's address.
func (g *growth) warnAboutLeftovers() {
	for _, s := range []service{authcallout, membership} {
		if localfile.Exists(g.settingsFile(s)) {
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

	currentN1, _ := g.inventory.Node("n1")
	targetN1, _ := g.target.Node("n1")
	keepsAddress := slices.Contains(targetN1.Addresses(), currentN1.Public) && targetN1.Ports.API == currentN1.Ports.API
	if isLocal(currentN1) && !keepsAddress {
		g.Infof("WARNING: no node will remain at %s. Update this address in your webhook senders. Users who are offline during the "+
			"move will also need to update their profiles.",
			currentN1.APIURL())
	}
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
		if n, _ := g.inventory.Node(h.Name); !isLocal(n) {
			if err := g.switchOver(ctx, lock, h); err != nil {
				return g.withResumeHint(err, h)
			}
		}
	}

	if err := g.waitUntilReady(ctx, 0 /* default stallTimeout */, g.hosts); err != nil {
		return bus.E(bus.CodeOf(err), "cannot move a node while the cluster is not healthy: %w", err).
			WithHint("%s", g.withDir("unibusctl local status"))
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
			err = g.waitUntilReady(ctx, rollout.NewNodeTimeout, g.hosts[i+1:])
		}
		if err != nil {
			return g.withResumeHint(err, h)
		}
		g.Infof("%s: has all data, after %s", h.Name, wording.FormatDuration(g.Now().Sub(began).Round(time.Second)))
	}
	return nil
}

func (g *growth) withResumeHint(err error, h *remote.Host) error {
	return &term.OutcomeError{Err: bus.E(cmp.Or(bus.CodeOf(err), bus.Internal), "the move stopped at %s; "+
		"the other two nodes still serve clients: %w",
		h.Name, err).
		WithHint("check that the machines reach each other's ports, read journalctl -u 'unibus-*' on %s, and repeat the command", h.SSH)}
}

// stage copies the cluster's keys beside the target inventory, issues certificates for the new hosts, and installs
// binaries and configuration on them. It starts nothing.
func (g *growth) stage(ctx context.Context) error {
	// Keep the keys out of Git.
	if err := gitguard.Protect(g.Inventory, gitguard.Secrets{Made: []string{g.targetPath("secrets"), g.targetPath("pki")}}); err != nil {
		return err
	}
	if err := g.copyKeys(); err != nil {
		return err
	}

	for _, n := range g.target.Nodes {
		if _, err := g.targetPKI().Ensure(g.issuer(), g.target, n); err != nil {
			return err
		}
	}

	g.Infof("Installing binaries and configuration on the three hosts ...")

	// Suppress Stage's output, because its diff and next steps are meant for a new cluster.
	silent := *g.Console
	silent.Out = term.NewScreen(io.Discard)
	silent.Quiet = true
	silent.JSON = true

	// The empty hosts can't show that they join a cluster that has formed.
	o := deploy.Options{Inventory: g.Inventory, SSHConfig: g.SSHConfig, AddsOwnRoute: g.readLevel(ctx) >= stream.Level13}
	return deploy.Stage(ctx, &silent, o,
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
	if err := g.loadInventory(); err != nil {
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

	cmd := exec.Command(self, "local", "node", "--quiet", "--dir", g.Dir, "retire", successor.Name, formatRow(successor))
	cmd.Env = []string{"PATH=" + g.Getenv("PATH")}
	cmd.Dir = g.Dir
	proc.DetachAsOwner(cmd, dirInfo)

	if output, err := cmd.CombinedOutput(); err != nil {
		problem, _, _ := strings.Cut(string(output), "\n")
		return bus.E(bus.Internal, "cannot stop the local node %s: %w: %s",
			successor.Name, err, strings.TrimPrefix(problem, term.Program+": "))
	}
	return nil
}

// waitUntilReady waits, while a local cluster is moving to separate hosts, until all three nodes are healthy and have
// all data. upcomingHosts are the hosts whose turn is still to come. stallTimeout limits how long copying may make no
// progress, and 0 selects the default.
func (g *growth) waitUntilReady(ctx context.Context, stallTimeout time.Duration, upcomingHosts []*remote.Host) error {
	_, err := rollout.WaitHealthy(ctx, g.Console, rollout.Options{
		Inventory: g.inventory.Path, GateTimeout: g.Timeout, StallTimeout: stallTimeout, Live: g.Live, WaitsForAccounts: true,
		// A stream with just one complete replica is a danger only if we are going to stop another node. So ignore such
		// streams if the operator says so, or if all upcoming hosts have their nodes already (none is still waiting).
		IgnoresIncomplete: g.IgnoresIncomplete || !slices.ContainsFunc(upcomingHosts, func(h *remote.Host) bool { return !g.hasMovedTo(h) }),
		Endpoints:         nodes.Reach{CA: g.targetCAFile(), OpsSeed: g.targetPath("secrets", "ops.nk"), SysSeed: g.targetPath("secrets", "sys.nk")},
	})
	return err
}

// Retire stops a local node permanently, and makes the remaining nodes connect to its replacement on another host. row
// is the replacement's line for the inventory. The node's store stays on disk.
func (c *Cluster) Retire(ctx context.Context, node, row string) error {
	return c.withLock(ctx, func() error {
		if c.inventory == nil {
			return c.noClusterError()
		}

		i := slices.IndexFunc(c.inventory.Nodes, func(n inventory.Node) bool { return n.Name == node })
		if i < 0 || !strings.HasPrefix(row, node+" ssh=") {
			return term.Usagef("%s is not a valid inventory row for the node that replaces %s", wording.Quote(row), wording.Quote(node))
		}

		// The remaining servers reload together below, so one bad setting could stop them all.
		if err := c.checkNoConfEdit(); err != nil {
			return err
		}

		// Update the inventory first, so that nothing starts the node again.
		old := c.inventory.Nodes[i]
		oldRows := formatRows(c.inventory.Nodes)
		rows := slices.Clone(oldRows)
		rows[i] = row
		if err := c.writeNodeRows(rows); err != nil {
			return err
		}

		if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
			return err
		}

		// If something still answers on the node's monitoring port, the node may still be running, so undo the
		// inventory change.
		if isLocal(old) && tryConnect(ctx, net.JoinHostPort(loopback, strconv.Itoa(old.Ports.Monitor))) == nil {
			return errors.Join(bus.E(bus.Conflict, "port %d of node %s is still in use by an unknown process (one not recorded in %s)",
				old.Ports.Monitor, node, c.path(stateFile)), c.writeNodeRows(oldRows))
		}

		if err := c.reloadRoutes(ctx); err != nil {
			return err
		}
		return cmp.Or(c.saveProfile(), c.writeDescription())
	})
}

// reloadRoutes regenerates the configuration after a node has moved, and makes the local servers reload it. Services
// that were up to date still count as such, because they pick up everything that a move changes without a restart.
func (c *Cluster) reloadRoutes(ctx context.Context) error {
	digestsBefore, err := c.digests()
	if err != nil {
		return err
	}

	if err := c.configure(ctx); err != nil {
		return err
	}
	for _, n := range c.localNodes() {
		if err := c.reloadServer(n.Name); err != nil {
			return err
		}
	}

	return c.markStillUpToDate(digestsBefore)
}

// markStillUpToDate updates the recorded configuration digests after a change that the processes picked up without a
// restart, so that the next Up doesn't restart them. Only processes that matched digestsBefore are updated.
func (c *Cluster) markStillUpToDate(digestsBefore map[string]string) error {
	digestsNow, err := c.digests()
	if err != nil {
		return err
	}

	for key, p := range c.state.Processes {
		if p.Digest == digestsBefore[key] {
			p.Digest = digestsNow[key]
			c.state.Processes[key] = p
		}
	}
	return c.saveState()
}
