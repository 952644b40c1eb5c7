package deploy

import (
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
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ConfigMark is the mark of a server whose configuration on disk needs a restart. The other marks are the names of units.
const ConfigMark = "unibus-nats.config"

// Staging is a stage whose steps the caller takes, so that it can activate the files in between.
type Staging struct {
	*deployment
	sources      Sources
	formerRecord *applied.Record // from before Install; set by HoldSettings
}

// Trial is what a node's own nats-server says about the new configuration, together with that node's local.conf.
type Trial struct {
	Digest     string // as the server will report it; empty if it was not tried
	Invalid    string // why the server would refuse it
	WhyRestart string // why a reload cannot get there from the configuration on disk
	lint.Effects
}

// NodeState is one node before a stage. Only Host and Err are set if it does not answer.
type NodeState struct {
	Host *remote.Host
	Err  error

	Joins      bool
	Join       remote.JoinState
	IsDeployed bool
	Revision   int      // the last one that it has got in full; 0 is unknown
	Version    string   // of the programs on its disk
	Files      []string // those that the stage installs, named as in remote.File
	Marks      []string // the restarts that these files need
	Drifted    []string // paths of files that something else has changed
	Streams    []bus.AppStream
	Trial      Trial

	ServerVersion, NextServerVersion string // of the nats-server on its disk, before and after the stage

	HasOlderPrograms bool // those that it keeps know fewer levels than this build
	HasOtherSettings bool // the nats.conf on its disk is not the wanted one
	HasNewNames      bool // the run issues certificates for new addresses in its row
}

// Prepare compares the nodes with the operator's files, and changes no node. Unlike Stage, it does without nodes that do not answer.
// Call Close afterwards.
func Prepare(ctx context.Context, c *term.Console, o Options, sources Sources) (*Staging, error) {
	d, err := newDeployment(c, o)
	if err != nil {
		return nil, err
	}
	d.isApply = true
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

// Level returns the storage level that the nodes' disks show, or 0.
func (s *Staging) Level() stream.Level { return s.level }

// IsRecorded reports whether the record has the wanted configuration already.
func (s *Staging) IsRecorded() bool {
	return s.record != nil && maps.Equal(s.record.Items, s.wantedItems)
}

// Digest identifies the wanted configuration.
func (s *Staging) Digest() string { return applied.Digest(fmt.Append(nil, s.wantedItems)) }

// Check returns an error if the files may not be installed.
func (s *Staging) Check(ctx context.Context) error {
	if err := s.checkSeen(s.sources); err != nil {
		return err
	}
	return s.checkFit(ctx, s.sources)
}

// Nodes returns the nodes in the order of the inventory.
func (s *Staging) Nodes() (all []NodeState) {
	for _, h := range s.selected {
		if h.err != nil {
			all = append(all, NodeState{Host: h.Host, Err: h.err})
			continue
		}
		all = append(all, NodeState{
			Host: h.Host, IsDeployed: h.isDeployed(), Revision: h.revision, Version: h.versions.unibus, Files: remote.Names(h.probe.Changes),
			Marks: h.restartMarks(), Drifted: h.drifted, Streams: h.probe.AppStreams, Trial: h.trial, Joins: h.isJoining, Join: h.join,
			HasOtherSettings: s.hasOtherSettings(h), ServerVersion: h.versions.server, NextServerVersion: s.nextServerVersion(h),
			HasOlderPrograms: checkLevel(stream.NewestLevel, h.keptPrograms, "", "") != nil, HasNewNames: h.hasNewNames,
		})
	}
	return all
}

// Withhold makes the next Install leave out some shares of the inventory. The record has them nevertheless.
func (s *Staging) Withhold(ctx context.Context, shares []bus.AppShare) error {
	s.withheldShares = shares
	return s.compare(ctx, s.sources)
}

// Close removes the temporary files.
func (d *deployment) Close() {
	_ = os.RemoveAll(d.workDir) // mode 0700, and the system cleans its temporary directory
}

// reached returns the selected nodes that have answered.
func (d *deployment) reached() []*host {
	return slices.DeleteFunc(slices.Clone(d.selected), func(h *host) bool { return h.err != nil })
}

// operate runs an operation that asks nothing, and only plans unless acts is set.
func (d *deployment) operate(ctx context.Context, action string, acts bool, plan func(context.Context) (operation.Plan, error)) error {
	return operation.Run(ctx, d.Console, operation.Operation{Action: action, Hosts: d.allHosts, Log: d.options.Log, OnlyPlans: !acts, Plan: plan})
}

func (d *deployment) prepare(ctx context.Context, sources Sources) (err error) {
	if d.workDir, err = os.MkdirTemp("", "unibus-deploy-"); err != nil {
		return fmt.Errorf("cannot create a working directory: %w", err)
	}
	if !sources.KeepsPrograms {
		if d.programs, d.arch, err = sources.commonFiles(); err != nil {
			return withArchiveHint(err, d.Version, d.askArch(ctx))
		}
		d.serverVersion = d.readServerVersion(ctx)
	}
	if err := d.readNodes(ctx); err != nil {
		return err
	}
	if err := d.adoptCertificates(pki.Dir(sources.PKI)); err != nil {
		return err
	}
	if err = d.findJoining(pki.Dir(sources.PKI)); err == nil {
		err = d.compare(ctx, sources)
	}
	if err != nil {
		// The nodes' certificates do not fit an outdated inventory, and the advice to issue others would do harm.
		if outdated := d.checkNamesSeen(); outdated != nil && (d.isApply || d.seen != nil) {
			return outdated
		}
		return err
	}
	return d.readDirectory(sources, d.programs)
}

// compare generates the files of each node, and finds those that differ.
func (d *deployment) compare(ctx context.Context, sources Sources) error {
	for _, h := range d.selected {
		if err := d.buildFiles(ctx, h, d.programs, sources); err != nil {
			return err
		}
	}
	if now, err := applied.ReadFiles(d.inventory.Path); err != nil || now.NATSConf != d.configTexts.NATSConf {
		return bus.E(bus.Conflict, "file %s was changed while this command was running", nodeconf.CommonFile).WithHint("repeat the command")
	}
	failures, _ := nodes.MapConcurrently(d.selected, func(h *host) (error, error) { return d.examine(ctx, h), nil })
	for _, err := range failures {
		if err != nil {
			return err
		}
	}
	return nil
}

func (d *deployment) examine(ctx context.Context, h *host) (err error) {
	if bus.CodeOf(h.err) == bus.Unavailable {
		if d.isApply {
			return nil
		}
		return h.err
	}
	if h.probe, err = h.Probe(ctx, h.files); err != nil {
		return err
	}
	if h.err != nil {
		if err := h.CheckDeployable(h.probe); err != nil { // it says best that this is another node
			return err
		}
		return h.err
	}
	if h.isEmpty() {
		return nil
	}
	if h.keptPrograms, h.versions, err = readPrograms(ctx, h.Host, ""); err != nil {
		return err
	}
	for _, f := range h.files {
		delete(h.keptPrograms, f.Name)
	}
	return d.try(ctx, h)
}

// try sets h.trial.
func (d *deployment) try(ctx context.Context, h *host) error {
	words := []string{"trial"}
	var before, changed []remote.File
	for name, data := range h.present {
		if strings.HasPrefix(name, "nats/") {
			before = append(before, remote.File{Name: name, Mode: 0o600, Data: data})
		}
	}
	canTry := true // not if the server itself is replaced, or a certificate that it loads is missing
	for _, c := range h.probe.Changes {
		isMissingCertificate := c.Action == "create" && pki.IsReadByServer(c.Name)
		canTry = canTry && c.Name != programPaths["nats-server"] && !isMissingCertificate
		if strings.HasPrefix(c.Name, "nats/") {
			changed = append(changed, c.File)
			words = append(words, c.Name, base64.StdEncoding.EncodeToString(c.Data))
		}
	}
	dir := func(name string) string { return filepath.Join(d.workDir, h.Name, name) }
	for _, tree := range []struct {
		name  string
		files []remote.File
	}{{"before", before}, {"after", before}, {"after", changed}} {
		if _, err := remote.Install(tree.files, dir(tree.name), false); err != nil {
			return err
		}
	}
	h.trial = Trial{Effects: lint.EffectsOf(dir("before"), dir("after"))}
	h.writtenFiles = newWrittenFiles(dir("before"), dir("after"))
	if !canTry {
		return nil
	}
	output, err := h.Run(ctx, words...)
	h.trial.Digest = output.Get("config")
	h.trial.Invalid = output.Get("invalid")
	h.trial.WhyRestart = output.Get("restart")
	return err
}

// restartMarks returns the restarts without which the changed files have no effect.
func (h *host) restartMarks() []string {
	if h.isEmpty() {
		return nil
	}
	var changes []fileChange
	for _, c := range h.probe.Changes {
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

// checkFit returns an error if the nodes could not run with the files.
func (d *deployment) checkFit(ctx context.Context, sources Sources) error {
	if err := d.preflight(); err != nil {
		return err
	}
	for _, h := range d.reached() {
		if err := checkLevel(d.level, levelsOf(h.files), "for "+h.Name, "use the release that the nodes run, or a later one"); err != nil {
			return err
		}
		if err := checkLevel(d.level, h.keptPrograms, "on "+h.Name, "unibusctl cluster apply --programs"); err != nil {
			return err
		}
		if err := h.checkWritable(ctx); err != nil {
			return err
		}
		if sources.KeepsPrograms && h.isDeployed() {
			if err := h.CheckBackupUnits(ctx, d.inventory); err != nil {
				return err
			}
		}
	}
	if slices.ContainsFunc(d.reached(), (*host).hasNewCertificates) {
		if err := d.checkOwnClock(ctx); err != nil {
			return err
		}
	}
	return d.checkSecretsAndCAs(ctx, sources)
}

// Install records the changes, and installs the files. It makes no new revision for what the record has already.
func (d *deployment) Install(ctx context.Context, lock remote.Lock, changes []applied.Change) error {
	for _, h := range d.reached() {
		if !h.IsLocked(ctx) { // it has only begun to answer since
			return bus.E(bus.Unavailable, "node %s could not be locked against other deployments, so no file was installed", h.Name).
				WithHint("repeat the command; if that does not help, see whether /run on %s is full", h.Name)
		}
	}
	if err := remote.SaveLogins(ctx); err != nil {
		d.WarnAlways("%v", err)
	}
	if err := d.sendAll(ctx, lock); err != nil {
		return err
	}
	if d.options.Draft != nil {
		if err := d.options.Draft.Save(); err != nil {
			return err
		}
	}
	isRecorded := d.record != nil && maps.Equal(d.record.Items, d.wantedItems) && d.record.Files == d.configTexts
	if !isRecorded || (len(changes) > 0 && !slices.Equal(changes, d.record.Last().Changes)) {
		d.record = d.record.Next(d.configTexts, d.wantedItems, d.newRevision(changes))
	}
	if err := d.saveRecord(ctx, lock); err != nil {
		return err
	}
	d.saveSeen(applied.SeenOf(d.wantedItems))
	if err := d.installAll(ctx, lock); err != nil {
		return err
	}
	if _, err := nodes.MapConcurrently(d.reached(), func(h *host) (remote.ScriptOutput, error) { return h.noteInstalled(ctx, lock) }); err != nil {
		return err
	}
	return d.saveRecord(ctx, lock) // for the nodes that were empty
}

// noteInstalled tells the node that its files are the wanted ones, also those that this run has not had to replace.
func (h *host) noteInstalled(ctx context.Context, lock remote.Lock) (remote.ScriptOutput, error) {
	words := []string{"note_installed"}
	for _, f := range h.files {
		if !f.CreateOnly {
			words = append(words, f.Target().Path)
			h.present[f.Name] = f.Data
		}
	}
	return lock.On(h.Host).Change(ctx, words...)
}

// MarkCurrent tells the nodes, except some, that they have the recorded revision. They warn of a node that has an earlier one.
func (d *deployment) MarkCurrent(ctx context.Context, lock remote.Lock, except ...string) error {
	_, err := nodes.MapConcurrently(d.reached(), func(h *host) (remote.ScriptOutput, error) {
		if h.revision == d.record.Revision() || slices.Contains(except, h.Name) {
			return nil, nil
		}
		return lock.On(h.Host).Change(ctx, "applied_reached", strconv.Itoa(d.record.Revision()))
	})
	return err
}

// auditedTexts returns the changes for the audit log, which a cluster that has never run does not have.
func (d *deployment) auditedTexts(changes ...applied.Change) []string {
	if d.level == 0 {
		return nil
	}
	return applied.Texts(changes)
}
