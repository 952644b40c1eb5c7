package deploy

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/lint"
	"unibus.internal/cli/unibusctl/nodeconf"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/pki"
	"unibus.internal/cli/unibusctl/term"
)

// Options selects the nodes to deploy to, and how to connect to them.
type Options struct {
	Inventory string // path of the inventory file
	SSHConfig string // file for ssh -F; may be empty
	Only      []string
}

// deployment is one run of a command over the selected nodes.
type deployment struct {
	*term.Console
	inventory *nodes.Inventory
	hosts     []*host
	allHosts  []*nodes.Host // includes nodes that are not selected
	workDir   string        // private temporary directory on this machine
	arch      string        // architecture of the programs
}

// host is one node, the files that it should have, and its state before the run.
type host struct {
	*nodes.Host
	files    []nodes.File
	probe    *nodes.Probe
	backupID string // id of the backup with the replaced files
}

// newDeployment reads the inventory and selects the nodes.
func newDeployment(c *term.Console, o Options) (*deployment, error) {
	inv, err := nodes.ReadInventory(o.Inventory)
	if err != nil {
		return nil, err
	}
	for _, name := range o.Only {
		if _, err := inv.Node(name); err != nil {
			return nil, err
		}
	}
	hosts, err := inv.Hosts(nodes.Access{SSHConfig: o.SSHConfig})
	if err != nil {
		return nil, err
	}
	d := &deployment{Console: c, inventory: inv, allHosts: hosts}
	for _, h := range hosts {
		if len(o.Only) == 0 || slices.Contains(o.Only, h.Name) {
			d.hosts = append(d.hosts, &host{Host: h})
		}
	}
	return d, nil
}

// Plan shows the files that differ on each node, as a diff. It changes nothing.
func Plan(ctx context.Context, c *term.Console, o Options, sources Sources) error {
	return stage(ctx, c, o, sources, false)
}

// Stage installs the files that differ on each node, and keeps a backup of the files that it replaces. It probes all
// nodes and uploads everything before it replaces the first file. Without --yes it does the same as Plan.
func Stage(ctx context.Context, c *term.Console, o Options, sources Sources) error {
	return stage(ctx, c, o, sources, c.Yes)
}

func stage(ctx context.Context, c *term.Console, o Options, sources Sources, apply bool) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	nodes.WarnOfIndirectShares(c, nil, d.inventory.Shares)
	if d.workDir, err = os.MkdirTemp("", "unibus-deploy-"); err != nil {
		return fmt.Errorf("make a working directory: %w", err)
	}
	defer os.RemoveAll(d.workDir) //nolint:errcheck // mode 0700, and the system cleans its temporary directory
	common, arch, err := sources.commonFiles()
	if err != nil {
		return err
	}
	d.arch = arch
	for _, h := range d.hosts {
		if err := d.buildFiles(ctx, h, common, sources); err != nil {
			return err
		}
	}
	for _, h := range d.hosts { // probe all nodes before changing any
		if h.probe, err = h.Probe(ctx, h.files); err != nil {
			return err
		}
	}
	if err := d.preflight(); err != nil {
		return err
	}
	if err := d.checkSecretsAndCAs(ctx, sources); err != nil {
		return err
	}
	if apply {
		if err := d.installAll(ctx); err != nil {
			return err
		}
	}
	return d.printPlan(ctx, apply)
}

// buildFiles generates the files to install on node h. It returns an error if `config check` finds an error in the
// configuration, because the server would not start with it.
func (d *deployment) buildFiles(ctx context.Context, h *host, common []nodes.File, sources Sources) error {
	files, err := nodeconf.Node{
		Inventory: d.inventory, Name: h.Name, Secrets: sources.Secrets, PKI: pki.Dir(sources.PKI),
		Etc: h.EtcDir, State: h.State,
	}.Files()
	if err != nil {
		return err
	}
	out := filepath.Join(d.workDir, h.Name, "etc")
	if _, err := nodes.Install(files, out, false); err != nil {
		return err
	}
	server, err := filepath.Abs(filepath.Join(sources.Bin, "nats-server"))
	if err == nil {
		err = exec.CommandContext(ctx, server, "--version").Run()
	}
	if err != nil {
		server = "" // perhaps it is for another system: Check then looks for one that runs here
	}
	for _, f := range lint.Check(ctx, lint.Options{Dir: out, Inventory: d.inventory, Server: server, Now: d.Now()}) {
		switch f.Severity {
		case term.Unknown: // the node checks its configuration before a restart
			d.Infof("WARNING: the configuration of %s was not checked in full: %s", h.Name, f.Problem)
		case term.Critical:
			return bus.E(bus.Invalid, "the configuration of %s would not work: %s", h.Name, f).
				WithHint("correct it, then: unibusctl config render ... --node %s and config check", h.Name)
		}
	}
	h.files = slices.Concat(common, files)
	slices.SortFunc(h.files, func(x, y nodes.File) int { return strings.Compare(x.Target().Path, y.Target().Path) })
	return nil
}

// preflight returns an error if a node differs from the inventory, or cannot take the
// new files.
func (d *deployment) preflight() error {
	machines := map[string]string{}
	for _, h := range d.hosts {
		if h.probe.Arch != d.arch {
			return bus.E(bus.Invalid, "%s has the architecture %s, but the programs are for %s", h.Name, h.probe.Arch,
				d.arch).WithHint("build for that architecture, then deploy with --bin DIR --node %s", h.Name)
		}
		if err := h.CheckDeployable(h.probe); err != nil {
			return err
		}
		if err := nodes.CheckAccountsKept(d.inventory.AccountNames(), h.probe.AppStreams); err != nil {
			return err
		}
		if other := machines[h.probe.MachineID]; other != "" && h.probe.MachineID != "unknown" {
			return bus.E(bus.Conflict, "%s and %s are the same machine (machine-id %s)", other, h.Name, h.probe.MachineID).
				WithHint("correct the inventory; a cloned system needs a machine-id of its own")
		}
		machines[h.probe.MachineID] = h.Name
	}
	return nil
}

// installAll sends the files to all nodes, and then installs them on one node
// after the other.
func (d *deployment) installAll(ctx context.Context) error {
	id := nodes.BackupID(d.Now())
	for _, h := range d.hosts {
		if len(h.probe.Changes) == 0 {
			continue
		}
		d.Infof("%s: sending %d files", h.Name, len(h.probe.Changes))
		if err := h.Send(ctx, h.probe.Changes); err != nil {
			return err
		}
	}
	for _, h := range d.hosts {
		if len(h.probe.Changes) == 0 {
			if h.probe.StageInterrupted {
				if _, err := h.Run(ctx, "settle"); err != nil {
					return err
				}
			}
			continue
		}
		var err error
		if h.backupID, err = h.InstallChanges(ctx, "place", h.probe.Changes, id); err != nil {
			return err
		}
		d.Infof("%s: installed %d files; the replaced ones are in backup %s", h.Name, len(h.probe.Changes), h.backupID)
	}
	return nil
}

// Start starts the units on the nodes, and enables them at boot. Without --yes it is a dry run.
func Start(ctx context.Context, c *term.Console, o Options) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	if !c.Yes {
		for _, h := range d.hosts {
			c.Infof("%s: would start unibus.target, and enable it for every boot", h.Name)
		}
		c.Infof("Nothing was changed. Next: the same with --yes")
		return nil
	}
	return d.reportUnits(ctx, "start")
}

// Status shows each unit of each node. It returns an error unless all units run.
func Status(ctx context.Context, c *term.Console, o Options) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	return d.reportUnits(ctx, "report")
}

// unitReport is one systemd unit in the JSON output of `deploy start` and `deploy status`. An unreachable node is reported as
// a single unit named "-", with the state "unreachable" and the error as its status.
type unitReport struct {
	Node string `json:"node"`
	nodes.Unit
}

// reportUnits runs verb ("start" or "report") on each node and prints the state of its systemd units. With "report", an
// unreachable node gets a row and the other nodes are still queried. With "start", it stops at that node, so that the operator
// can decide how to proceed.
func (d *deployment) reportUnits(ctx context.Context, verb string) error {
	all := []unitReport{}
	faultyNode := ""
	for _, h := range d.hosts {
		response, err := h.Run(ctx, verb)
		if err != nil {
			if verb == "start" {
				return err
			}
			all = append(all, unitReport{h.Name, nodes.Unit{Name: "-", State: "unreachable", Status: term.OneLine(err.Error())}})
			faultyNode = h.Name
			continue
		}
		if id := response.Get("unfinished"); id != "" {
			d.Infof("WARNING: %s: stage %s was interrupted: stage again, or roll back", h.Name, id)
		}
		for _, u := range response.Units() {
			if u.State != "active" {
				faultyNode = h.Name
			}
			all = append(all, unitReport{h.Name, u})
		}
	}
	err := d.Print(map[string]any{"units": all}, func(t table.Writer) {
		t.AppendHeader(table.Row{"node", "unit", "state", "restarts", "replaced since", "status"})
		for _, u := range all {
			t.AppendRow(table.Row{u.Node, u.Name, u.State, u.Restarts, u.StaleReason, u.Status})
		}
	})
	if err == nil && faultyNode != "" {
		return bus.E(bus.Unavailable, "some units of %s are not running", faultyNode).WithHint("on the node: journalctl -u 'unibus-*'")
	}
	return err
}

var backupIDPattern = regexp.MustCompile(`^[0-9TZ.]{1,32}$`)

// Rollback undoes a Stage by restoring the nodes' files from the backup with ID to, or from the latest backup if to is empty.
// Without --yes it only lists the files. It returns a bus.Conflict error if o.Only is empty and the nodes' latest backups
// differ. Unless uninstall is set, it also returns one rather than remove the configuration of a running node.
func Rollback(ctx context.Context, c *term.Console, o Options, to string, uninstall bool) error {
	if to != "" && !backupIDPattern.MatchString(to) {
		return term.Usagef("invalid backup ID %s", term.Quote(to))
	}
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	actions := map[string]string{"kept": "restore", "absent": "remove"}
	all := []nodeReport{}
	last := []string{}
	differ := false
	var configLossErr error     // error for the first running node that would lose its configuration, or an account
	for _, h := range d.hosts { // query all nodes before changing any
		response, err := h.Run(ctx, "entries", to)
		if err != nil {
			return err
		}
		h.backupID = response.Get("backup")
		last = append(last, h.Name+" "+h.backupID)
		differ = differ || h.backupID != d.hosts[0].backupID
		changes := []fileChange{}
		for _, l := range response {
			if kind, path, _ := strings.Cut(l, " "); actions[kind] != "" {
				changes = append(changes, fileChange{path, actions[kind]})
			}
		}
		all = append(all, h.newReport(changes, true))
		if configLossErr == nil && !uninstall {
			configLossErr = cmp.Or(h.checkKeepsConfig(response.Get("runs"), changes), checkKeepsAccounts(response))
		}
	}
	// A stage may have reached only some nodes. The last backup of the others is then
	// that of an older stage, perhaps of the installation. The ids cannot tell which
	// nodes belong together, because a continued stage has two ids.
	if differ && len(o.Only) == 0 {
		return bus.E(bus.Conflict, "the nodes differ in their last stage: %s", strings.Join(last, ", ")).
			WithHint("name each node whose last stage you want to undo: --node NODE")
	}
	if c.Yes {
		if configLossErr != nil {
			return configLossErr
		}
		id := nodes.BackupID(c.Now())
		for i, h := range d.hosts {
			if _, err := h.Run(ctx, "back", h.backupID, id); err != nil {
				return withResumeHint(err, d.hosts[i:], o, uninstall)
			}
			c.Infof("%s: restored %d files from backup %s", h.Name, len(all[i].Changes), h.backupID)
		}
	}
	if c.JSON {
		return c.Print(map[string]any{"done": c.Yes, "nodes": all}, nil)
	}
	if c.Yes {
		return nil
	}
	for _, n := range all {
		for _, change := range n.Changes {
			c.Printf("%s: %s %s", n.Node, change.Action, change.Path)
		}
	}
	if configLossErr != nil {
		c.Infof("Nothing was changed, and --yes would be refused: %v", configLossErr)
		return nil
	}
	c.Infof("Nothing was changed. Next: the same with --yes")
	return nil
}

// checkKeepsConfig returns an error if changes would remove the configuration from a node on which unit is running. The
// failure would show only at the next start, perhaps months later.
func (h *host) checkKeepsConfig(unit string, changes []fileChange) error {
	if unit == "" || !slices.Contains(changes, fileChange{nodes.EtcDir + "/node.env", "remove"}) {
		return nil
	}
	return bus.E(bus.Conflict, "%s is running, and this would undo its first stage: %s could not start again", h.Name, unit).
		WithHint("--to ID names a later backup; to take unibus off this node: ssh %s systemctl disable --now unibus.target unibus-nats, then the same command; or at once with --uninstall", h.SSH)
}

// checkKeepsAccounts returns an error if a rollback would restore a configuration without an account that has streams. entries is
// the node's description of that rollback.
func checkKeepsAccounts(entries nodes.ScriptOutput) error {
	encoded := entries.Get("accounts")
	if encoded == "" { // the file stays as it is
		return nil
	}
	text, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return bus.E(bus.Internal, "cannot decode the earlier accounts.conf that the node has sent")
	}
	return nodes.CheckAccountsKept(nodeconf.DeclaredAccounts(text), entries.AppStreams())
}

// withResumeHint adds to err the commands that resume the rollback on the remaining nodes. A node that did not respond
// may have finished, in which case its newest backup is the rollback's own; so each command names the backup to
// restore.
func withResumeHint(err error, left []*host, o Options, uninstall bool) error {
	var next []string
	for _, h := range left {
		options := []string{"--inventory", o.Inventory, "--node", h.Name, "--to", h.backupID, "--yes"}
		if o.SSHConfig != "" {
			options = append(options, "--ssh-config", o.SSHConfig)
		}
		if uninstall {
			options = append(options, "--uninstall")
		}
		next = append(next, bus.Command("unibusctl deploy rollback %s", options))
	}
	return &term.OutcomeError{Err: bus.E(bus.CodeOf(err),
		"the rollback stopped at %s, and no node after it was touched: %w", left[0].Name, err).
		WithHint("repair %s, then: %s", left[0].Name, bus.ShellLiteral(strings.Join(next, " && ")))}
}
