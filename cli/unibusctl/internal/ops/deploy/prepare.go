package deploy

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
)

// ConfigMark is the restart mark of a nats-server whose configuration on disk needs a restart. A restart mark records
// on a node that a restart is due. The other marks are the names of systemd units.
const ConfigMark = "unibus-nats.config"

// Staging is a deployment whose steps the caller runs one by one, so that it can activate the files in between.
type Staging struct {
	*deployment
	sources             Sources
	recordBeforeInstall *applied.Record // the record from before Install; set if an edit of nats.conf is withheld
}

// Trial is the result of testing the new configuration with a node's own nats-server and local.conf.
type Trial struct {
	Digest     string // the digest that the server will report; empty if the configuration wasn't tested
	Invalid    string // why the server would reject the configuration
	WhyRestart string // why a reload can't switch to it from the configuration on disk
	lint.Effects
}

// NodeState describes one node before its files are installed. Only Host and Err are set if the node doesn't respond.
type NodeState struct {
	Host *remote.Host
	Err  error

	Joins      bool
	Join       remote.JoinState
	IsDeployed bool
	Revision   int      // the last revision that the node has fully applied; 0 if unknown
	Version    string   // of the unibus binaries on its disk
	Files      []string // the files to install, named as in remote.File
	Restarts   []string // the restarts that these files need
	Drifted    []string // paths of files that something else has changed
	Streams    []bus.AppStream
	Trial      Trial

	ServerVersion, NextServerVersion string // of the nats-server on its disk, before and after the stage

	HasOlderPrograms bool // the binaries that it keeps support fewer storage format levels than this build
	HasOtherSettings bool // the nats.conf on its disk differs from the operator's
	HasNewAddresses  bool // the run issues certificates for its new addresses
}

// Prepare compares the nodes with the operator's files, without changing any node. Unlike Stage, it tolerates nodes
// that don't respond. The caller must call Close on the result.
func Prepare(ctx context.Context, c dialog.Console, o Options, sources Sources) (*Staging, error) {
	d, err := newDeployment(c, o)
	if err != nil {
		return nil, err
	}
	d.isApply = true // tolerates nodes that don't respond
	if err := d.prepare(ctx, sources); err != nil {
		d.Close()
		return nil, err
	}
	return &Staging{deployment: d, sources: sources}, nil
}

// Inventory returns the inventory that is to be applied.
func (s *Staging) Inventory() *inventory.Inventory { return s.inventory }

// Record returns the newest record, which after Install is that of this run. It may be nil.
func (s *Staging) Record() *applied.Record { return s.record }

// Level returns the storage format level of the data on the nodes' disks, or 0 if they have none.
func (s *Staging) Level() stream.Level { return s.level }

// IsRecorded reports whether the nodes' record of applied changes already matches the wanted configuration.
func (s *Staging) IsRecorded() bool {
	return s.record != nil && maps.Equal(s.record.Items, s.wantedItems)
}

// Digest identifies the wanted configuration.
func (s *Staging) Digest() string { return applied.Digest(fmt.Append(nil, s.wantedItems)) }

// Check returns an error if installing the files would undo another operator's change, or if the nodes couldn't run
// with them.
func (s *Staging) Check(ctx context.Context) error {
	if err := s.checkNoUnseenChanges(s.sources); err != nil {
		return err
	}
	return s.checkNodesCanRun(ctx, s.sources)
}

// Nodes returns a snapshot of each selected node, in inventory order, from which `cluster apply` plans its reloads and
// restarts. A node that couldn't be reached has only its Host and Err set.
func (s *Staging) Nodes() (all []NodeState) {
	for _, h := range s.selected {
		if h.err != nil {
			all = append(all, NodeState{Host: h.Host, Err: h.err})
			continue
		}

		// HasOlderPrograms reuses a check. It is true if checkLevel objects that a binary which stays on the node can't
		// read the newest storage format. The empty strings would only go into the error's text.
		all = append(all, NodeState{
			// What is installed on the node, and the files that would change.
			Host: h.Host, IsDeployed: h.isDeployed(), Revision: h.revision, Version: h.versions.unibus, Files: remote.Names(h.probe.Changes),
			// The restarts that those files need, the files that something else has modified, and the node's
			// application streams. Trial is its server's verdict on the new configuration. Joins says that the host is
			// about to become a node, and Join is how far it has got.
			Restarts: h.restartsNotCoveredByReload(), Drifted: h.drifted, Streams: h.probe.AppStreams, Trial: h.trial, Joins: h.isJoining, Join: h.join,
			// Whether its nats.conf differs from the operator's, and its nats-server version before and after.
			HasOtherSettings: s.hasOtherSettings(h), ServerVersion: h.versions.server, NextServerVersion: s.nextServerVersion(h),
			HasOlderPrograms: checkLevel(stream.NewestLevel, h.keptPrograms, "", "") != nil, HasNewAddresses: h.hasNewAddresses,
		})
	}
	return all
}

// Close removes the temporary files.
func (d *deployment) Close() {
	_ = os.RemoveAll(d.workDir) // harmless if it fails: the mode is 0700, and the system cleans its temporary directory
}

// reachableNodes returns the selected nodes that responded.
func (d *deployment) reachableNodes() []*host {
	return slices.DeleteFunc(slices.Clone(d.selected), func(h *host) bool { return h.err != nil })
}

// runOperation runs an operation on the cluster without asking for confirmation. Unless apply is set, it only makes the
// plan.
func (d *deployment) runOperation(ctx context.Context, action string, apply bool, plan func(context.Context) (operation.Plan, error)) error {
	return operation.Run(ctx, d.Console, operation.Operation{Action: action, Hosts: d.allHosts, Log: d.options.Log, OnlyPlans: !apply, Plan: plan})
}

// prepare gathers everything that is needed to plan a deployment: the binaries, the nodes' current state, the files
// that differ on each node, and the operator's wanted configuration. It changes no node.
func (d *deployment) prepare(ctx context.Context, sources Sources) (err error) {
	if d.workDir, err = os.MkdirTemp("", "unibus-deploy-"); err != nil {
		return fmt.Errorf("cannot create a working directory: %w", err)
	}

	if !sources.KeepsPrograms { // otherwise the nodes keep the binaries that they have
		if d.programs, d.arch, err = sources.commonFiles(); err != nil {
			return withArchiveHint(err, d.Invoked().Version, d.askArch(ctx))
		}
		d.serverVersion = readServerVersion(ctx, d.programs, d.workDir)
	}

	if err := d.readNodes(ctx); err != nil {
		return err
	}
	if err := d.checkConverted(ctx); err != nil {
		return err
	}

	// If a node has newer certificates than the operator's PKI directory, copy them there.
	if err := d.adoptCertificates(pki.Dir(sources.PKI)); err != nil {
		return err
	}

	if err := d.generateFiles(ctx, sources); err != nil {
		// One cause of failure is a certificate that doesn't match the inventory's addresses, for which err advises
		// issuing a new one. That is harmful if the real problem is an outdated inventory, so check for that, and
		// report it instead.
		//
		// `cluster apply` always does so. Other commands do only if the directory records when it was last in sync
		// (d.seen).
		if outdatedErr := d.checkNoUnseenAddressChanges(); outdatedErr != nil && (d.isApply || d.seen != nil) {
			return outdatedErr
		}
		return err
	}

	return d.readOperatorFiles(sources, d.programs)
}

// generateFiles issues certificates if the set of nodes changes, and then generates each node's files and compares them
// with the installed ones.
func (d *deployment) generateFiles(ctx context.Context, sources Sources) error {
	if err := d.prepareNodeChanges(pki.Dir(sources.PKI)); err != nil {
		return err
	}
	return d.buildAndCompareFiles(ctx, sources)
}

// buildAndCompareFiles generates the files for each selected node, and inspects the nodes to find out which files differ.
func (d *deployment) buildAndCompareFiles(ctx context.Context, sources Sources) error {
	for _, h := range d.selected {
		if err := d.buildFiles(ctx, h, d.programs, sources); err != nil {
			return err
		}
	}

	// The files were generated from nats.conf on disk, so make sure that nobody has edited it since this command first
	// read it.
	if current, err := applied.ReadFiles(d.inventory.Path); err != nil || current.NATSConf != d.configTexts.NATSConf {
		return bus.E(bus.Conflict, "file %s was changed while this command was running", nodeconf.CommonFile).WithHint("repeat the command")
	}

	// MapConcurrently would combine the errors. Collect them as results instead, so that the first can be returned on
	// its own.
	failures, _ := nodes.MapConcurrently(d.selected, func(h *host) (error, error) { return d.inspectNode(ctx, h), nil })
	for _, err := range failures {
		if err != nil {
			return err
		}
	}
	return nil
}

// inspectNode finds out which of h.files differ on node h. If the host already runs a node, it also reads the versions
// of its binaries, and tests the new configuration there. h.err is the error from reading the node's state earlier. If
// the node was unreachable, `cluster apply` skips it, and other commands fail.
func (d *deployment) inspectNode(ctx context.Context, h *host) (err error) {
	if bus.CodeOf(h.err) == bus.Unavailable {
		if d.isApply {
			return nil
		}
		return h.err
	}

	if h.probe, err = h.Probe(ctx, h.files); err != nil {
		return err
	}

	// Reading the node's state failed although the host is reachable. The host may belong to another node, so prefer
	// the clearer error that CheckDeployable gives for that.
	if h.err != nil {
		if err := h.CheckDeployable(h.probe); err != nil {
			return err
		}
		return h.err
	}

	if h.isEmpty() { // no node runs on this host yet
		return nil
	}
	if h.keptPrograms, h.versions, err = inspectNodePrograms(ctx, h.Host, "" /* backup */); err != nil {
		return err
	}

	// Leave only the binaries that this run doesn't replace.
	for _, f := range h.files {
		delete(h.keptPrograms, f.Name)
	}

	return d.testConfigOnNode(ctx, h)
}

// testConfigOnNode works out the effects of node h's new nats-server configuration, and stores them in h.trial. If
// possible, it also has the node's own nats-server validate that configuration. It doesn't change the node.
func (d *deployment) testConfigOnNode(ctx context.Context, h *host) error {
	scriptArgs := []string{"trial"} // the node script's command; the changed files follow as name and content
	var currentFiles, changedFiles []remote.File
	for name, data := range h.installedFiles {
		if strings.HasPrefix(name, "nats/") {
			currentFiles = append(currentFiles, remote.File{Name: name, Mode: 0o600, Data: data})
		}
	}

	// The node can't test the configuration if nats-server itself is being replaced, or a certificate that it loads is
	// still missing.
	canTestOnNode := true
	for _, c := range h.probe.Changes {
		isMissingCertificate := c.Action == "create" && pki.IsReadByServer(c.Name)
		canTestOnNode = canTestOnNode && c.Name != programPaths["nats-server"] && !isMissingCertificate
		if strings.HasPrefix(c.Name, "nats/") {
			changedFiles = append(changedFiles, c.File)
			scriptArgs = append(scriptArgs, c.Name, base64.StdEncoding.EncodeToString(c.Data))
		}
	}

	// Build local copies of the configuration before and after the change, and compare them. The "after" tree is
	// written twice: first the current files, then the changed ones over them.
	treeDir := func(name string) string { return filepath.Join(d.workDir, h.Name, name) }
	for _, tree := range []struct {
		name  string
		files []remote.File
	}{{"before", currentFiles}, {"after", currentFiles}, {"after", changedFiles}} {
		if _, err := remote.Install(tree.files, treeDir(tree.name)); err != nil {
			return err
		}
	}
	h.trial = Trial{Effects: lint.EffectsOf(treeDir("before"), treeDir("after"))}

	if !canTestOnNode {
		return nil
	}
	output, err := h.Run(ctx, scriptArgs...)
	h.trial.Digest = output.Get("config")
	h.trial.Invalid = output.Get("invalid")
	h.trial.WhyRestart = cmp.Or(h.trial.ReloadRisk, output.Get("restart")) // why a reload isn't enough, or ""
	return err
}

// restartsNotCoveredByReload returns the systemd units that must restart for the node's changed files to take effect. If
// nats-server can't reload its new configuration, the result also includes ConfigMark, a pseudo-unit that stands for
// that restart.
func (h *host) restartsNotCoveredByReload() []string {
	if h.isEmpty() { // no node runs on this host yet
		return nil
	}

	var changes []fileChange
	for _, c := range h.probe.Changes {
		// The nats-server configuration and the certificates can be reloaded. A change of owner needs no restart.
		isReloaded := strings.HasPrefix(c.Name, "nats/") || path.Dir(c.Name) == "tls"
		if !isReloaded && c.Action != "owner" {
			changes = append(changes, fileChange{c.Target.Path, c.Action})
		}
	}

	marks := unitsToRestart(changes)
	if h.trial.WhyRestart != "" {
		marks = append(marks, ConfigMark)
	}
	return marks
}

// checkNodesCanRun returns an error if the nodes couldn't run with the new files. It checks the hosts, the storage
// format levels of the binaries, the local clock, and the secrets and CAs.
func (d *deployment) checkNodesCanRun(ctx context.Context, sources Sources) error {
	if err := d.preflight(); err != nil {
		return err
	}

	for _, h := range d.reachableNodes() {
		// Both the new binaries and those that stay must be able to read the cluster's data.
		if err := checkLevel(d.level, levelsOf(h.files), "for "+h.Name, "use the release that the nodes run, or a later one"); err != nil {
			return err
		}
		if err := checkLevel(d.level, h.keptPrograms, "on "+h.Name, "unibusctl cluster apply --programs"); err != nil {
			return err
		}
	}

	if slices.ContainsFunc(d.reachableNodes(), (*host).hasNewCertificates) {
		if err := d.checkLocalClock(ctx); err != nil {
			return err
		}
	}
	return d.checkSecretsAndCAs(ctx, sources)
}

// Install uploads and installs the changed files on the reachable nodes. Before replacing any file, it saves the edited
// inventory, and adds changes as a new revision to the record of applied changes that the nodes keep. It adds no
// revision if an earlier run has already recorded the same changes.
func (d *deployment) Install(ctx context.Context, lock remote.Lock, changes []applied.Change) error {
	for _, h := range d.reachableNodes() {
		if !h.IsLocked(ctx) { // the node came up after the locks were taken
			return bus.E(bus.Unavailable, "node %s could not be locked against other deployments, so no file was installed", h.Name).
				WithHint("repeat the command; if that does not help, see whether /run on %s is full", h.Name)
		}
	}

	// Remember the operator's ssh logins for later commands.
	if err := remote.SaveLogins(ctx); err != nil {
		d.WarnAlways("%v", err)
	}
	if err := d.sendAll(ctx, lock); err != nil {
		return err
	}
	if d.options.Draft != nil { // the inventory with this command's edits
		if err := d.options.Draft.Save(); err != nil {
			return err
		}
	}

	// Record the change before installing it, so that the record covers an interrupted run too. A new revision is
	// needed if the wanted configuration or the list of changes differs from the last one recorded.
	isRecorded := d.record != nil && maps.Equal(d.record.Items, d.wantedItems) && d.record.Files == d.configTexts
	if !isRecorded || (len(changes) > 0 && !slices.Equal(changes, d.record.Last().Changes)) {
		d.record = d.record.Next(d.configTexts, d.wantedItems, d.newRevision(changes))
	}
	if err := d.saveRecord(ctx, lock); err != nil {
		return err
	}
	d.saveSeen(applied.SeenOf(d.wantedItems)) // notes in the operator's directory what it has last seen on the nodes
	d.recordFormed()

	if err := d.installAll(ctx, lock); err != nil {
		return err
	}
	if _, err := nodes.MapConcurrently(d.reachableNodes(), func(h *host) (remote.ScriptOutput, error) { return h.noteInstalled(ctx, lock) }); err != nil {
		return err
	}

	// Save the record again, for the nodes that had no installation until now.
	return d.saveRecord(ctx, lock)
}

// noteInstalled makes the node record the checksums of all its wanted files, including those that this run didn't
// replace, so that later changes by anything else can be detected. It also updates h.installedFiles.
func (h *host) noteInstalled(ctx context.Context, lock remote.Lock) (remote.ScriptOutput, error) {
	scriptArgs := []string{"note_installed"}
	for _, f := range h.files {
		if !f.CreateOnly { // a CreateOnly file belongs to the operator, who may edit it
			scriptArgs = append(scriptArgs, f.Target().Path)
			h.installedFiles[f.Name] = f.Data
		}
	}
	return lock.On(h.Host).Change(ctx, scriptArgs...)
}

// MarkCurrent records on each reachable node, except those named, that it has fully applied the latest revision of the
// cluster's configuration. This matters because the nodes warn about any node that has an earlier revision.
func (d *deployment) MarkCurrent(ctx context.Context, lock remote.Lock, except ...string) error {
	_, err := nodes.MapConcurrently(d.reachableNodes(), func(h *host) (remote.ScriptOutput, error) {
		if h.revision == d.record.Revision() || slices.Contains(except, h.Name) {
			return nil, nil
		}

		// applied_reached is a shell function that runs on the node and writes the number to its revision file.
		return lock.On(h.Host).Change(ctx, "applied_reached", strconv.Itoa(d.record.Revision()))
	})
	return err
}

// auditedTexts returns the descriptions of the changes for the audit log. It returns nil for a cluster that has never
// run, and so has no audit log.
func (d *deployment) auditedTexts(changes ...applied.Change) []string {
	if d.level == 0 {
		return nil
	}
	return applied.Texts(changes)
}
