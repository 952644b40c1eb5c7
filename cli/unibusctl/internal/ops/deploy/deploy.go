package deploy

import (
	"cmp"
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Options selects the nodes to deploy to, and how to connect to them.
type Options struct {
	Inventory string // path of the inventory file
	SSHConfig string // file for ssh -F; may be empty
	Only      []string

	Draft     *inventory.File // if set, it takes the place of the file, and is saved before the first node changes
	Overwrite bool            // also undo changes that the directory has not seen
	Operator  string          // for the record; empty: remote.Operator
	Successor string          // the node whose machine takes the place of a lost one, for Prepare
	Log       *operation.Log  // may be nil
}

// deployment is one run of a command over the selected nodes.
type deployment struct {
	*term.Console
	inventory *inventory.Inventory
	hosts     []*host
	allHosts  []*remote.Host // includes nodes that are not selected
	workDir   string         // private temporary directory on this machine
	arch      string         // architecture of the programs

	options  Options
	all      []*host       // allHosts, with their state
	isApply  bool          // the caller activates the files, and can do without a node that does not answer
	programs []remote.File // with the units; nil if the nodes keep theirs
	withheld []bus.AppShare
	draftPKI pki.Dir // the certificates, while a node joins or changes its addresses
	runID    string  // names the backups, so that one rollback undoes all installs of a run

	serverVersion string // of the nats-server in programs

	texts  applied.Files
	wanted applied.Items
	seen   applied.Seen
	record *applied.Record // the newest on any node
	level  stream.Level    // of the cluster's data; 0 if no node has any
}

// host is one node, the files that it should have, and its state before the run.
type host struct {
	*remote.Host
	files    []remote.File
	probe    *remote.Probe
	backupID string // id of the backup with the replaced files

	installation
	joins        bool // it is to become a node of a running cluster
	hasNewNames  bool // its row has other addresses than its certificates in the operator's directory
	trial        Trial
	keptPrograms programLevels // those that the run does not replace
	versions     programVersions

	heldSettings *string           // what files has in place of nats.conf; nil unless an edit is held back
	editedFiles  []remote.File     // the files with that edit
	writtenFiles map[string]string // see newWrittenFiles
}

// ReadFiles returns the inventory that is to be applied, and the texts for the record.
func (o Options) ReadFiles() (inv *inventory.Inventory, texts applied.Files, err error) {
	file := o.Draft
	if file == nil {
		if file, err = inventory.Open(o.Inventory); err != nil {
			return nil, texts, err
		}
	}
	if inv, err = file.Parse(); err != nil {
		return nil, texts, err
	}
	texts, err = applied.ReadFiles(inv.Path)
	texts.Inventory = string(bus.NormalizeText(file.Bytes()))
	return inv, texts, err
}

// newDeployment reads the inventory and selects the nodes.
func newDeployment(c *term.Console, o Options) (*deployment, error) {
	inv, texts, err := o.ReadFiles()
	if err != nil {
		return nil, err
	}
	for _, name := range o.Only {
		if _, err := inv.Node(name); err != nil {
			return nil, err
		}
	}
	hosts, err := remote.Hosts(inv, remote.Access{SSHConfig: o.SSHConfig})
	if err != nil {
		return nil, err
	}
	d := &deployment{Console: c, inventory: inv, allHosts: hosts, options: o, texts: texts}
	for _, h := range hosts {
		node := &host{Host: h}
		d.all = append(d.all, node)
		if len(o.Only) == 0 || slices.Contains(o.Only, h.Name) {
			d.hosts = append(d.hosts, node)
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
	defer d.Close()
	var next string
	err = d.operate(ctx, "cluster.stage", apply, func(ctx context.Context) (operation.Plan, error) {
		plan, err := d.planStage(ctx, sources, apply)
		if err == nil {
			next = d.nextCommand()
		}
		return plan, err
	})
	if err != nil {
		return err
	}
	return d.printPlan(ctx, apply, next)
}

func (d *deployment) planStage(ctx context.Context, sources Sources, apply bool) (operation.Plan, error) {
	inventory.WarnOfIndirectShares(d.Console, nil, d.inventory.Shares)
	if err := d.prepare(ctx, sources); err != nil {
		return operation.Plan{}, err
	}
	d.warnOfUntestedServer()
	changes := d.Changes(nil)
	for _, change := range changes {
		d.Infof("- %s", change.Text)
	}
	if err := d.checkSeen(sources); err != nil {
		if apply && d.seen != nil {
			return operation.Plan{}, err
		}
		d.WarnAlways("%v", err) // scripts from before the records have no such file
	}
	install := func(ctx context.Context, lock remote.Lock) error {
		if err := d.Install(ctx, lock, changes); err != nil {
			return err
		}
		if len(d.hosts) < len(d.all) { // the nodes that an operator leaves out on purpose are not behind
			return nil
		}
		return d.MarkCurrent(ctx, lock)
	}
	return operation.Plan{Changes: d.auditedTexts(changes...), Act: install}, d.checkFit(ctx, sources)
}

// buildFiles generates the files to install on node h. It returns an error if `config check` finds an error in the
// configuration, because the server would not start with it.
func (d *deployment) buildFiles(ctx context.Context, h *host, common []remote.File, sources Sources) error {
	inv := nodeconf.KeepSpace(d.inventory, h.present[nodeconf.JetStreamConf])
	inv.Shares = inventory.SharesNotIn(d.withheld, inv.Shares)
	files, err := nodeconf.Node{
		Inventory: inv, Name: h.Name, Secrets: sources.Secrets, PKI: cmp.Or(d.draftPKI, pki.Dir(sources.PKI)),
		Etc: h.EtcDir, State: h.State, Common: h.heldSettings,
	}.Files()
	if err != nil {
		return err
	}
	h.files = slices.Concat(common, files)
	slices.SortFunc(h.files, func(x, y remote.File) int { return strings.Compare(x.Target().Path, y.Target().Path) })
	if h.heldSettings != nil { // the wanted files have been checked, and a finding in the old nats.conf must not block its removal
		return nil
	}
	out := filepath.Join(d.workDir, h.Name, "etc")
	if _, err := remote.Install(files, out, false); err != nil {
		return err
	}
	server, err := filepath.Abs(filepath.Join(sources.Bin, "nats-server"))
	if err != nil || sources.Bin == "" || exec.CommandContext(ctx, server, "--version").Run() != nil {
		server = "" // perhaps it is for another system: Check then looks for one that runs here
	}
	encryption := lint.CheckEncryption(d.mayUseEncryption(), out)
	if len(encryption) > 0 && encryption[0].Severity == term.Critical {
		return bus.E(bus.Invalid, "nats.conf: %s", encryption[0].Problem).WithHint("remove that key, and encrypt the disks instead")
	}
	for _, f := range lint.Check(ctx, lint.Options{Dir: out, Inventory: inv, Server: server, Now: d.Now(), IsKeyInUse: d.mayUseEncryption()}) {
		switch f.Severity {
		case term.Unknown: // the node checks its configuration before a restart
			if !sources.KeepsPrograms { // or else its own server tries it
				d.Infof("WARNING: the configuration of node %s could not be fully checked: %s", h.Name, f.Problem)
			}
		case term.Critical:
			return bus.E(bus.Invalid, "the configuration of node %s would not work: %s", h.Name, f.Text().Current()).
				WithHint("correct it, then: unibusctl config render ... --node %s and config check", h.Name)
		}
	}
	if h == d.hosts[0] { // nats.conf is the same for all nodes
		for _, f := range lint.CheckFeatures(out) {
			d.WarnAlways("nats.conf: %s. To fix this, %s", f.Problem, f.Fix)
		}
		for _, f := range encryption {
			d.WarnAlways("nats.conf: %s; %s", f.Problem, f.Fix)
		}
	}
	return nil
}

// preflight returns an error if a node differs from the inventory, or cannot take the
// new files.
func (d *deployment) preflight() error {
	machines := map[string]string{}
	for _, h := range d.reached() {
		if d.arch != "" {
			if err := checkArch(h.Name, h.probe.Arch, d.arch, d.Version); err != nil {
				return err
			}
		}
		if err := h.CheckDeployable(h.probe); err != nil {
			return err
		}
		if err := remote.CheckAccountsKept(d.inventory.AccountNames(), h.probe.AppStreams); err != nil {
			return err
		}
		if other := machines[h.probe.MachineID]; other != "" && h.probe.MachineID != "unknown" {
			return bus.E(bus.Conflict, "%s and %s are the same machine (machine-id %s), but each node needs its own host",
				other, h.Name, h.probe.MachineID).
				WithHint("correct the inventory. If one host is a clone of the other, give it a new /etc/machine-id")
		}
		machines[h.probe.MachineID] = h.Name
	}
	return nil
}

// sendAll sends the files to all nodes, where nothing reads them yet.
func (d *deployment) sendAll(ctx context.Context, lock remote.Lock) error {
	for _, h := range d.reached() {
		if len(h.probe.Changes) == 0 {
			continue
		}
		d.Infof("%s: sending %s", h.Name, term.Pluralize(len(h.probe.Changes), "file"))
		if err := lock.On(h.Host).Send(ctx, h.probe.Changes); err != nil {
			return err
		}
	}
	return nil
}

// installAll installs the files that were sent, on one node after the other.
func (d *deployment) installAll(ctx context.Context, lock remote.Lock) error {
	for _, h := range d.reached() {
		if len(h.probe.Changes) == 0 {
			if h.probe.StageInterrupted {
				if _, err := lock.On(h.Host).Change(ctx, "settle"); err != nil {
					return err
				}
			}
			continue
		}
		if err := d.installOn(ctx, lock, h, h.restartMarks()); err != nil {
			return err
		}
		d.Infof("%s: installed %s; the replaced ones are kept for a rollback, as backup %s",
			h.Name, term.Pluralize(len(h.probe.Changes), "file"), h.backupID)
	}
	return nil
}

// installOn notes the restarts in marks, and installs the files that were sent to a node.
func (d *deployment) installOn(ctx context.Context, lock remote.Lock, h *host, marks []string) (err error) {
	if len(marks) > 0 {
		if _, err := lock.On(h.Host).Change(ctx, append([]string{"mark_due"}, marks...)...); err != nil {
			return err
		}
	}
	d.runID = cmp.Or(d.runID, remote.BackupID(d.Now()))
	h.backupID, err = lock.On(h.Host).InstallChanges(ctx, "place", h.probe.Changes, cmp.Or(h.backupID, d.runID))
	return err
}
