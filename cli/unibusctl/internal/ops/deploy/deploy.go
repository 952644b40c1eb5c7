package deploy

import (
	"cmp"
	"context"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// Options selects the nodes to deploy to, and how to connect to them.
type Options struct {
	Inventory string   // path of the inventory file
	SSHConfig string   // file for ssh -F; may be empty
	Only      []string // names of the selected nodes; empty means all

	Draft     *inventory.File // if set, used instead of the inventory file, and saved before the first node changes
	Overwrite bool            // allow undoing changes that the operator's directory has not seen
	Operator  string          // the name to record; defaults to remote.Operator
	Successor string          // the node whose new host replaces a lost one, for Prepare
	Log       *operation.Log  // may be nil

	// AddsOwnRoute gives the selected nodes a route to themselves, whatever the cluster's state. Empty nodes then elect a
	// leader only once all nodes run.
	AddsOwnRoute bool

	KeepsAccessOf []bus.AppAccount // added accounts that may get the access that is stored for their names
}

// deployment is one run of a command over the selected nodes.
type deployment struct {
	dialog.Console
	inventory *inventory.Inventory
	selected  []*host
	allHosts  []*remote.Host // includes nodes that are not selected
	workDir   string         // private temporary directory on this host
	arch      string         // CPU architecture of the binaries

	options         Options
	allNodes        []*host        // allHosts, with their state
	isApply         bool           // the caller activates the files, and tolerates nodes that don't respond
	programs        []remote.File  // the binaries and systemd units; nil if the nodes keep theirs
	postponedShares []bus.AppShare // shares that the next install leaves out
	pendingPKI      pki.Dir        // temporary PKI directory, used while a node joins or changes its addresses
	runID           string         // names the backups, so that one rollback undoes all installs of a run

	serverVersion string // of the nats-server in programs

	configTexts applied.Files   // the operator's nodes.env and nats.conf
	wantedItems applied.Items   // the configuration to install
	seen        applied.Seen    // what the operator's directory last saw on the nodes; nil if it has no seen file
	record      *applied.Record // the newest record of applied changes on any node; may be nil
	level       stream.Level    // the cluster's storage format level; 0 if no node has data
}

// host is one node, the files that it should have, and its state before the run.
type host struct {
	*remote.Host
	files    []remote.File
	probe    *remote.Probe
	backupID string // id of the backup with the replaced files

	installation
	isJoining       bool // the host is about to become a node of a running cluster
	hasNewAddresses bool // its addresses in the inventory differ from those in its certificates
	trial           Trial
	keptPrograms    programLevels // the binaries that the run doesn't replace
	versions        programVersions

	previousNATSConf *string       // the text that files uses instead of nats.conf; nil unless an edit is held back
	filesWithEdit    []remote.File // the files with that edit
}

// ReadFiles returns the inventory to apply: o.Draft, an edited inventory that isn't saved yet, or else the inventory
// file. texts holds the text of that inventory and of nats.conf, for the record of applied changes.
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
	texts.Inventory = string(userfile.NormalizeText(file.Bytes()))
	return inv, texts, err
}

// newDeployment reads the inventory and selects the nodes named in o.Only, or all of them. It doesn't contact any node.
func newDeployment(c dialog.Console, o Options) (*deployment, error) {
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

	d := &deployment{Console: c, inventory: inv, allHosts: hosts, options: o, configTexts: texts}
	for _, h := range hosts {
		node := &host{Host: h}
		d.allNodes = append(d.allNodes, node)
		if len(o.Only) == 0 || slices.Contains(o.Only, h.Name) {
			d.selected = append(d.selected, node)
		}
	}
	return d, nil
}

// Plan shows the files that differ on each node, as a diff. It changes nothing.
func Plan(ctx context.Context, c dialog.Console, o Options, sources Sources) error {
	return stage(ctx, c, o, sources, false /* apply */)
}

// Stage installs the files that differ on each node, and keeps a backup of the files that it replaces. It probes all
// nodes and uploads everything before it replaces the first file. Without --yes it does the same as Plan.
func Stage(ctx context.Context, c dialog.Console, o Options, sources Sources) error {
	return stage(ctx, c, o, sources, c.Invoked().Yes)
}

// stage compares the nodes with the operator's files and prints the result. If apply is set, it also installs the files
// that differ.
func stage(ctx context.Context, c dialog.Console, o Options, sources Sources, apply bool) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	defer d.Close()

	var nextCommand string
	err = d.runOperation(ctx, "cluster.stage", apply, func(ctx context.Context) (operation.Plan, error) {
		plan, err := d.planStage(ctx, sources, apply)
		if err == nil {
			nextCommand = d.nextCommand()
		}
		return plan, err
	})
	if err != nil {
		return err
	}

	return d.printPlan(ctx, apply, nextCommand)
}

// planStage prepares `deploy stage`, which installs the operator's files on the nodes. It prints the changes, and
// returns a plan that installs them. willInstall is false for a dry run.
//
// It fails if the nodes couldn't run with the files, or if installing them would undo another operator's change.
func (d *deployment) planStage(ctx context.Context, sources Sources, willInstall bool) (operation.Plan, error) {
	inventory.WarnOfIndirectShares(d.Console, nil /* treat all shares as new */, d.inventory.Shares)
	if err := d.prepare(ctx, sources); err != nil {
		return operation.Plan{}, err
	}
	d.warnOfUntestedServer()

	changes := d.Changes(nil /* compare only with the files, not the running servers */)
	for _, change := range changes {
		d.Infof("- %s", change.Text)
	}

	// Check that the operator's files aren't outdated, so that installing them won't undo someone else's change. For
	// that, a file beside the inventory records the nodes' configuration as of this operator's last sync with them.
	// d.seen holds that file's contents, and is nil if there is no such file.
	if err := d.checkNoUnseenChanges(sources); err != nil {
		// Outdated files stop a real run, provided that the operator has that record.
		if willInstall && d.seen != nil {
			return operation.Plan{}, err
		}

		// Only warn in a dry run, or if there is no record, as with scripts that predate it.
		d.WarnAlways("%v", err)
	}

	install := func(ctx context.Context, lock remote.Lock) error {
		if err := d.Install(ctx, lock, changes); err != nil {
			return err
		}

		// Mark the nodes as having the latest revision only if all of them were selected. Otherwise those that the
		// operator left out on purpose would be reported as behind.
		if len(d.selected) < len(d.allNodes) {
			return nil
		}
		return d.MarkCurrent(ctx, lock)
	}

	return operation.Plan{Changes: d.auditedTexts(changes...), Act: install}, d.checkStagedFiles(ctx, sources)
}

// checkStagedFiles returns an error if the nodes couldn't run with the files that a stage installs.
func (d *deployment) checkStagedFiles(ctx context.Context, sources Sources) error {
	if err := d.checkNodesCanRun(ctx, sources); err != nil {
		return err
	}
	if err := d.checkServerConfs(ctx); err != nil {
		return err
	}
	return d.checkNewAccounts(ctx, d.inventory.AccountNames(), d.storedStreams())
}

// checkServerConfs checks each deployed node's new files together with its local.conf. `deploy stage` doesn't connect
// to the servers, so findings in the files that are already on a node are only warnings.
func (d *deployment) checkServerConfs(ctx context.Context) error {
	for _, h := range d.reachableNodes() {
		if !h.isDeployed() {
			continue
		}
		conf, err := ReadServerConf(ctx, h.Host, sys.Varz{})
		if err != nil {
			return err
		}
		if err := conf.checkWith(ctx, d.Console, d.inventory, h.files); err != nil {
			return err
		}
	}
	return nil
}

// buildFiles generates node h's configuration, checks it as `config check` does, and returns an error if it wouldn't
// work. It sets h.files to everything to install there: that configuration, and sharedFiles, which are the same on all
// nodes.
func (d *deployment) buildFiles(ctx context.Context, h *host, sharedFiles []remote.File, sources Sources) error {
	// Adjust the inventory. Keep the node's current storage limits, because a reload can't lower them.
	inv := nodeconf.KeepSpace(d.inventory, h.installedFiles[nodeconf.JetStreamConf])

	// Remove the shares that are postponed to a later step from inv.Shares.
	inv.Shares = inventory.SharesNotIn(d.postponedShares, inv.Shares)

	// Generate the files. Certificates come from pendingPKI if this run has issued new ones. Common overrides the
	// operator's nats.conf, if an edit of that file is being held back.
	files, err := nodeconf.Node{
		Inventory: inv, Name: h.Name, Secrets: sources.Secrets, PKI: cmp.Or(d.pendingPKI, pki.Dir(sources.PKI)),
		Etc: h.EtcDir, State: h.State, Common: h.previousNATSConf,
		ShowsLists: nodeconf.MustShowLists(d.level, h.installedFiles[nodeconf.NodeConf]), HasOwnRoute: d.needsOwnRoute(h),
	}.Files()
	if err != nil {
		return err
	}
	h.files = slices.Concat(sharedFiles, files)
	slices.SortFunc(h.files, func(x, y remote.File) int { return strings.Compare(x.Target().Path, y.Target().Path) })

	// The checks ran earlier, on the files with the edited nats.conf. Don't run them on the previous one, because a
	// problem there must not block the edit that fixes it.
	if h.previousNATSConf != nil {
		return nil
	}
	return d.checkFiles(ctx, h, inv, files, sources)
}

// checkFiles returns an error if the files that were generated for node h wouldn't work. They have an empty local.conf,
// so that one node's overrides can't hide a problem in nats.conf.
func (d *deployment) checkFiles(ctx context.Context, h *host, inv *inventory.Inventory, files []remote.File, sources Sources) error {
	change := newChange(h.Host, inv, filepath.Join(d.workDir, h.Name))
	change.Now = d.Now()
	change.IsKeyInUse = d.mayUseEncryption()
	if _, err := remote.Install(files, change.Dir); err != nil {
		return err
	}

	// Compare with the installed files. A node that is new or down may get whatever another node already has.
	candidates := append([]*host{h}, d.allNodes...)
	if i := slices.IndexFunc(candidates, (*host).isDeployed); i >= 0 {
		installed := maps.Clone(candidates[i].installedFiles)
		installed[nodeconf.LocalConf] = nil
		if err := writeServerFiles(installed, change.LoadedDir); err != nil {
			return err
		}
	}

	// Use the release's own nats-server, if it runs on this machine. Otherwise the check looks for one that does.
	server, err := filepath.Abs(filepath.Join(sources.Bin, "nats-server"))
	if err == nil && sources.Bin != "" && exec.CommandContext(ctx, server, "--version").Run() == nil {
		change.Server = server
	}

	verdict := lint.Review(ctx, change)
	for _, finding := range verdict.Others {
		switch finding.Severity {
		case diag.Unknown: // a check couldn't be run, which isn't fatal, because the node checks again before a restart
			if !sources.KeepsPrograms { // if the node keeps its binaries, its own nats-server tests the files beforehand
				d.Infof("WARNING: the configuration of node %s could not be fully checked: %s", h.Name, finding.Problem)
			}
		case diag.Critical:
			return bus.E(bus.Invalid, "the configuration of node %s would not work: %s", h.Name, finding).
				WithHint("correct it, then: unibusctl config render ... --node %s and config check", h.Name)
		}
	}
	return reportVerdict(d.Console, h.Name, verdict)
}

// preflight checks that each reachable node can take the new files. A node must have the binaries' CPU architecture,
// match its inventory entry, have enough disk space, and run on its own host. It must not lose an account that has
// streams.
func (d *deployment) preflight() error {
	nodeByMachineID := map[string]string{}
	for _, h := range d.reachableNodes() {
		if d.arch != "" {
			if err := checkArch(h.Name, h.probe.Arch, d.arch, d.Invoked().Version); err != nil {
				return err
			}
		}
		if err := h.CheckDeployable(h.probe); err != nil {
			return err
		}
		if err := remote.CheckAccountsKept(d.inventory.AccountNames(), h.probe.AppStreams); err != nil {
			return err
		}

		if other := nodeByMachineID[h.probe.MachineID]; other != "" && h.probe.MachineID != "unknown" {
			return bus.E(bus.Conflict, "%s and %s are the same machine (machine-id %s), but each node needs its own host",
				other, h.Name, h.probe.MachineID).
				WithHint("correct the inventory. If one host is a clone of the other, give it a new /etc/machine-id")
		}
		nodeByMachineID[h.probe.MachineID] = h.Name
	}
	return nil
}

// sendAll uploads the changed files to each reachable node, without installing them yet.
func (d *deployment) sendAll(ctx context.Context, lock remote.Lock) error {
	for _, h := range d.reachableNodes() {
		if len(h.probe.Changes) == 0 {
			continue
		}
		d.Infof("%s: sending %s", h.Name, wording.Pluralize(len(h.probe.Changes), "file"))
		if err := lock.On(h.Host).Send(ctx, h.probe.Changes); err != nil {
			return err
		}
	}
	return nil
}

// installAll installs the files that sendAll uploaded, one node at a time.
func (d *deployment) installAll(ctx context.Context, lock remote.Lock) error {
	for _, h := range d.reachableNodes() {
		if len(h.probe.Changes) == 0 {
			// An interrupted run may already have replaced every file. Mark that run as finished.
			if h.probe.StageInterrupted {
				if _, err := lock.On(h.Host).Change(ctx, "settle"); err != nil {
					return err
				}
			}
			continue
		}

		if err := d.installOn(ctx, lock, h, h.restartsNotCoveredByReload()); err != nil {
			return err
		}
		d.Infof("%s: installed %s; the replaced ones are kept for a rollback, as backup %s",
			h.Name, wording.Pluralize(len(h.probe.Changes), "file"), h.backupID)
	}
	return nil
}

// installOn installs the files that were uploaded to node h, backing up the ones that they replace. It first records on
// the node that the units named in marks need a restart.
func (d *deployment) installOn(ctx context.Context, lock remote.Lock, h *host, marks []string) (err error) {
	if len(marks) > 0 {
		if _, err := lock.On(h.Host).Change(ctx, append([]string{"mark_due"}, marks...)...); err != nil {
			return err
		}
	}

	// All installs of a run share one backup, so that one rollback undoes them together.
	d.runID = cmp.Or(d.runID, remote.BackupID(d.Now()))
	h.backupID, err = lock.On(h.Host).InstallChanges(ctx, "place", h.probe.Changes, cmp.Or(h.backupID, d.runID)) // "place" is the mode for ordinary files
	return err
}
