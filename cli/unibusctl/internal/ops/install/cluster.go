package install

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
)

const (
	startTimeout      = 3 * time.Minute
	startPollInterval = 500 * time.Millisecond
)

// Cluster installs one cluster. Call Inspect and then Check. Then call MakeKeys, Install and Start from within Run.
// Only Install and Start need the inventory to be on disk.
type Cluster struct {
	dialog.Console
	Inventory *inventory.Inventory
	Options   deploy.Options
	Sources   deploy.Sources
	Rand      io.Reader

	Machines []*remote.Machine // set by Inspect

	lock remote.Lock // set during Run
}

// Inspect examines the hosts over ssh and stores the results in c.Machines. It returns an error unless each host is
// empty, or was installed with this cluster's secrets.
func (c *Cluster) Inspect(ctx context.Context) error {
	hosts, err := remote.Hosts(c.Inventory, remote.Access{SSHConfig: c.Options.SSHConfig})
	if err != nil {
		return err
	}
	if c.Machines, err = inspect(ctx, c.Console, hosts); err != nil {
		return err
	}

	owners, err := nodes.MapConcurrently(c.Machines, func(m *remote.Machine) (owner, error) { return c.ownerOf(ctx, m) })
	if err != nil {
		return err
	}
	return checkOwners(c.Machines, owners)
}

// owner says which cluster's secrets a host has.
type owner int

const (
	anotherCluster owner = iota
	nobody
	thisCluster
)

// ownerOf determines which cluster a host belongs to, by comparing its node name and secrets with this cluster's.
func (c *Cluster) ownerOf(ctx context.Context, m *remote.Machine) (owner, error) {
	// m.Name is the node name found on the host, and m.Host.Name the one that the inventory gives it.
	if m.Name != "" && m.Name != m.Host.Name {
		return anotherCluster, nil // installed under a different node name
	}

	files, err := m.Host.Read(ctx, nodeconf.NodeSecretFiles()...)
	if err != nil {
		return anotherCluster, err
	}
	secrets := nodeconf.ParseNodeSecrets(files)
	if len(secrets) == 0 {
		return nobody, nil
	}

	// A secret that this cluster's secrets directory doesn't have must be another cluster's.
	if unknown, err := secrets.NotIn(c.Sources.Secrets); err != nil || len(unknown) > 0 {
		return anotherCluster, err
	}
	return thisCluster, nil
}

// checkOwners returns an error if a host has another cluster's data or secrets, or if the cluster has already started
// without one of the hosts. owners[i] is the owner of machines[i].
func checkOwners(machines []*remote.Machine, owners []owner) error {
	for i, m := range machines {
		// The host has none of a node's secrets, yet it has a JetStream store or a node name.
		hasUnknownData := owners[i] == nobody && (m.HasStore || m.Name != "")
		if owners[i] == anotherCluster || hasUnknownData {
			return occupiedError(m)
		}
	}
	// No node starts until all are installed. So if one host has no installation while another has a store, which means
	// that its node has run, this isn't an interrupted installation.
	if i := slices.Index(owners, nobody); i >= 0 && slices.ContainsFunc(machines, hasStore) {
		h := machines[i].Host
		return bus.E(bus.Conflict, "this cluster is already installed, but node %s has no unibus installation", h.Name).
			WithHint("for a lost node: unibusctl cluster replace %s %s; for an added one: unibusctl cluster apply", h.Name, h.SSH)
	}
	return nil
}

// occupiedError returns the error for a host that already has another cluster's node or data.
func occupiedError(m *remote.Machine) error {
	if m.Name == "" {
		return bus.E(bus.Conflict, "host %s has data or keys of another cluster, in %s or %s", m.Host.SSH, m.Host.State, m.Host.EtcDir).
			WithHint("choose a host without unibus data, or move these directories elsewhere")
	}
	return bus.E(bus.Conflict, "host %s is node %s of a cluster already, so it will not be overwritten", m.Host.SSH, m.Name).
		WithHint("choose a host without unibus. To manage the existing cluster, use its cluster directory or recovery file")
}

func hasStore(m *remote.Machine) bool { return m.HasStore }

// HasStarted reports whether any node had run before Inspect.
func (c *Cluster) HasStarted() bool { return slices.ContainsFunc(c.Machines, hasStore) }

// Check prints warnings about the hosts and their network, and returns an error if the cluster would not work on them.
// It is meant for a first installation, and does nothing once a node has started.
func (c *Cluster) Check(ctx context.Context) error {
	if c.HasStarted() {
		return nil
	}

	var findings diag.Findings
	for _, m := range c.Machines {
		findings = append(findings, m.Check(c.Inventory)...)

		// Missing backup tools are only a warning, so that they can't block a recovery.
		missingTools, err := m.CheckBackupPrograms(ctx, c.Inventory, diag.Warning)
		if err != nil {
			return err
		}
		findings = append(findings, missingTools...)
	}

	closedLinks, err := findClosedPorts(ctx, c.Machines, remote.NeededPorts(c.Inventory))
	if err != nil {
		return err
	}
	return remote.ReportMachines(c.Console, append(findings, remote.LinkFindings(closedLinks)...))
}

// CheckPrograms returns an error unless this host has unibus binaries that can run on all of the nodes.
func (c *Cluster) CheckPrograms() error {
	if c.HasStarted() {
		return nil
	}
	return c.Sources.CheckPrograms(c.Machines, c.Invoked().Version)
}

// Run carries out an installation. It calls show to print the plan, asks the user to confirm question, and then calls
// steps while the hosts are locked. It fails instead if a host has changed since Inspect. Nothing is written to the
// audit log, which doesn't exist yet.
func (c *Cluster) Run(ctx context.Context, show func(), question string, steps func(context.Context) error) error {
	inspectedStates := c.machineStates()
	act := func(ctx context.Context, lock remote.Lock) error {
		c.lock = lock
		defer func() { c.lock = nil }()
		return steps(ctx)
	}

	// operation.Run calls plan before the confirmation, and again after it.
	plan := func(ctx context.Context) (operation.Plan, error) {
		if err := c.Inspect(ctx); err != nil {
			return operation.Plan{}, err
		}
		if !slices.Equal(c.machineStates(), inspectedStates) {
			return operation.Plan{}, bus.E(bus.Conflict, "the hosts have changed since they were checked, so nothing was installed").
				WithHint("repeat the command")
		}
		return operation.Plan{Show: show, Question: question, Act: act}, nil
	}

	return operation.Run(ctx, c.Console, operation.Operation{Hosts: c.hosts(), Plan: plan})
}

func (c *Cluster) hosts() (hosts []*remote.Host) {
	for _, m := range c.Machines {
		hosts = append(hosts, m.Host)
	}
	return hosts
}

// machineStates returns a string for each host that changes if the host is replaced or its node starts.
func (c *Cluster) machineStates() (states []string) {
	for _, m := range c.Machines {
		states = append(states, fmt.Sprint(m.MachineID, m.HasStore))
	}
	return states
}

// Install copies the binaries and configuration to the hosts, unless a node has already started.
func (c *Cluster) Install(ctx context.Context) error {
	if c.HasStarted() {
		return nil
	}

	o := c.Options
	o.AddsOwnRoute = true // Start needs all nodes anyway, so they can have their final routes from the beginning
	return deploy.Stage(ctx, Silent(c.Console), o, c.Sources)
}

// Silent returns a copy of c for running one command as a step of another, whose plan the user has already confirmed.
// It doesn't prompt, and hides the step's results and advice, which don't apply.
func Silent(c dialog.Console) dialog.Console {
	silent := c.WithoutResults()
	silent.Invoked().Quiet = !c.Invoked().Verbose
	silent.Invoked().Yes = true
	return silent
}

// Start starts the nodes that have never run, waits until all are ready, and records that the cluster has formed.
func (c *Cluster) Start(ctx context.Context) error {
	// A host has a JetStream store once its node has run, unless it has lost its disk since.
	neverStarted := slices.DeleteFunc(slices.Clone(c.Machines), hasStore)
	var starting []string
	for _, m := range neverStarted {
		starting = append(starting, m.Host.Name)
	}
	if err := remote.CheckEmptyStart(ctx, c.Console, c.hosts(), starting...); err != nil {
		return err
	}

	_, err := nodes.MapConcurrently(neverStarted, func(m *remote.Machine) (remote.ScriptOutput, error) { return c.lock.On(m.Host).Change(ctx, "start") })
	if err != nil {
		return err
	}

	waitCtx, cancel := c.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		err := c.Reach().AllReady(ctx)
		if err == nil {
			return nodeconf.RecordFormed(c.Inventory.Path)
		}
		if tick.Pause(waitCtx, startPollInterval) != nil {
			return bus.E(bus.Unavailable, "the nodes did not become ready: %w", err).
				WithHint("check the firewalls, then run: unibusctl deploy status --inventory %s", c.Inventory.Path)
		}
	}
}

// Reach returns the addresses and the CA of the cluster.
func (c *Cluster) Reach() nodes.Reach {
	return nodes.Reach{CA: pki.Dir(c.Sources.PKI).CACert(pki.ClientCA), Timeout: c.Invoked().Timeout}.ForInventory(c.Inventory)
}
