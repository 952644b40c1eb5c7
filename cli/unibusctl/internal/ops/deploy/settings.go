package deploy

import (
	"context"
	"encoding/base64"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file installs an edit of nats.conf separately from all other files, so that it can be tried on one node and taken back
// without undoing anything else.

// settingsFiles are the files that an edit of nats.conf changes. node.conf contains a digest of the others.
var settingsFiles = []string{nodeconf.CommonConf, nodeconf.NodeConf}

func (s *Staging) hostNamed(node string) *host {
	return s.selected[slices.IndexFunc(s.selected, func(h *host) bool { return h.Name == node })]
}

// hasOtherSettings reports whether a deployed node's disk has another nats.conf than the operator's directory.
func (d *deployment) hasOtherSettings(h *host) bool {
	return h.isDeployed() && !applied.AreSameSettings(string(h.installedFiles[nodeconf.CommonConf]), d.configTexts.NATSConf)
}

// OutdatedSettings returns the nats.conf that a node's server is running with, or nil if that is the wanted one. loaded is the
// server's metadata. The file on disk may be a later one, after deploy stage or an interrupted run.
func (s *Staging) OutdatedSettings(ctx context.Context, node string, loaded map[string]string) (*string, error) {
	h := s.hostNamed(node)
	file := h.installedFiles[nodeconf.CommonConf]
	if digest := loaded["unibus_config"]; !strings.Contains(string(h.installedFiles[nodeconf.NodeConf]), digest) {
		output, err := h.Run(ctx, "settings_loaded", digest)
		if err != nil {
			return nil, err
		}
		if kept, err := base64.StdEncoding.DecodeString(output.Get("settings")); err == nil && len(kept) > 0 {
			file = kept
		}
	}
	if text := nodeconf.CommonText(file); !applied.AreSameSettings(text, s.configTexts.NATSConf) {
		return &text, nil
	}
	return nil, nil
}

// UndoesLastEdit reports whether the wanted nats.conf is the one that a node had before its present one.
func (s *Staging) UndoesLastEdit(ctx context.Context, node string) bool {
	output, err := s.hostNamed(node).Run(ctx, "settings_previous")
	if err != nil {
		return false
	}
	kept, err := base64.StdEncoding.DecodeString(output.Get("settings"))
	return err == nil && len(kept) > 0 && applied.AreSameSettings(nodeconf.CommonText(kept), s.configTexts.NATSConf)
}

// HoldSettings makes Install give the named nodes these texts in place of nats.conf. The record gets the wanted text nevertheless.
func (s *Staging) HoldSettings(ctx context.Context, byNode map[string]*string) error {
	s.formerRecord = s.record
	for _, h := range s.selected {
		h.heldSettings = byNode[h.Name]
		h.editedFiles = onlySettingsFiles(h.files)
	}
	if err := s.compareWithNodes(ctx, s.sources); err != nil {
		return err
	}
	for _, h := range s.reachableNodes() {
		if h.trial.Invalid != "" {
			return bus.E(bus.Invalid, "nothing was changed: your nats.conf edit is applied last, "+
				"and your other changes don't work with the current nats.conf on node %s: %s",
				h.Name, h.trial.Invalid).WithHint("apply the nats.conf edit on its own first, " +
				"or install everything together with unibusctl deploy stage")
		}
	}
	return nil
}

func onlySettingsFiles(files []remote.File) []remote.File {
	return slices.DeleteFunc(slices.Clone(files), func(f remote.File) bool { return !slices.Contains(settingsFiles, f.Name) })
}

// TrySettings asks a held node's nats-server about the edited nats.conf. Call it after Install. It changes nothing.
func (s *Staging) TrySettings(ctx context.Context, node string) (_ Trial, err error) {
	h := s.hostNamed(node)
	if h.probe, err = h.Probe(ctx, h.editedFiles); err == nil {
		err = s.testConfigOnNode(ctx, h)
	}
	return h.trial, err
}

// InstallSettings installs the files that TrySettings has tried.
func (s *Staging) InstallSettings(ctx context.Context, lock remote.Lock, node string) error {
	h := s.hostNamed(node)
	if err := lock.On(h.Host).Send(ctx, h.probe.Changes); err != nil {
		return err
	}
	return s.installOn(ctx, lock, h, h.requiredRestarts())
}

// RestoreSettings undoes InstallSettings. The node keeps everything that Install gave it.
func (s *Staging) RestoreSettings(ctx context.Context, lock remote.Lock, node string) (err error) {
	h := s.hostNamed(node)
	if h.probe, err = h.Probe(ctx, onlySettingsFiles(h.files)); err != nil || len(h.probe.Changes) == 0 {
		return err
	}
	if err := lock.On(h.Host).Send(ctx, h.probe.Changes); err != nil {
		return err
	}
	if err := s.installOn(ctx, lock, h, nil); err != nil {
		return err
	}
	_, err = lock.On(h.Host).Change(ctx, "drop_unchanged_backup", h.backupID)
	return err
}

// RecordRestoredSettings puts a node's previous nats.conf back into the record, so that neither cluster fetch nor a recovery hands
// out the failed edit. If the run had other changes, they stay open, and the next run audits them as done. The nodes in
// edited still run the edit, so they are not marked as current.
func (s *Staging) RecordRestoredSettings(ctx context.Context, lock remote.Lock, node string, others []applied.Change, edited []string) error {
	texts := s.configTexts
	texts.NATSConf = *s.hostNamed(node).heldSettings + "\n"
	if former := s.formerRecord; former != nil && applied.AreSameSettings(former.NATSConf, texts.NATSConf) {
		texts.NATSConf = former.NATSConf
	}
	items := s.wantedItems.WithNATSConf(texts.NATSConf)
	revision := s.newRevision(others)
	if len(others) == 0 {
		revision.Changes = applied.Diff(s.wantedItems, items)
	}
	s.record = s.record.Next(texts, items, revision)
	if err := s.saveRecord(ctx, lock); err != nil {
		return err
	}
	s.saveSeen(applied.SeenOf(items))
	if len(others) > 0 {
		return nil
	}
	return s.MarkCurrent(ctx, lock, edited...)
}

// newWrittenFiles returns the files that a server writes with the configuration in the directory after, but not with that in before.
// An old mistake must not hold up a change of access.
func newWrittenFiles(before, after string) map[string]string {
	files := lint.WrittenFiles(after)
	for file := range lint.WrittenFiles(before) {
		delete(files, file)
	}
	return files
}

// checkWritable returns an error if a new setting names a file that the server's unit cannot write. Some of these settings
// survive a reload, and would stop the server at its next start.
func (h *host) checkWritable(ctx context.Context) error {
	if len(h.writtenFiles) == 0 {
		return nil
	}
	output, err := h.Run(ctx, append([]string{"settings_unwritable"}, slices.Sorted(maps.Keys(h.writtenFiles))...)...)
	if file := output.Get("unwritable"); file != "" {
		return bus.E(bus.Invalid, "nats.conf sets %s, but nats-server on %s cannot write %s", h.writtenFiles[file], h.Name, file).
			WithHint("use an existing directory under %s, or allow the path with ReadWritePaths= in a drop-in for unibus-nats and restart the nodes first",
				h.State)
	}
	return err
}
