package deploy

import (
	"context"
	"encoding/base64"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file installs an edit of nats.conf separately from all other files, so that it can be tried on one node and
// rolled back without undoing anything else.

// settingsFiles are the files that an edit of nats.conf changes. The main file spells some generated settings as
// nats.conf does, so that the operator's values replace them. node.conf contains a digest of the other files.
var settingsFiles = []string{nodeconf.CommonConf, nodeconf.MainConf, nodeconf.NodeConf}

func (s *Staging) hostNamed(node string) *host {
	return s.selected[slices.IndexFunc(s.selected, func(h *host) bool { return h.Name == node })]
}

// hasOtherSettings reports whether the nats.conf installed on a deployed node differs from the operator's.
func (d *deployment) hasOtherSettings(h *host) bool {
	return h.isDeployed() && !applied.AreSameSettings(string(h.installedFiles[nodeconf.CommonConf]), d.configTexts.NATSConf)
}

// OutdatedNATSConf returns the text of the nats.conf that a server is running with, if that differs from the operator's.
// Otherwise it returns nil.
func (s *Staging) OutdatedNATSConf(conf *ServerConf) *string {
	if text := conf.LoadedNATSConf(); !applied.AreSameSettings(text, s.configTexts.NATSConf) {
		return &text
	}
	return nil
}

// CheckServerConf returns an error if a node's server must not load its new files together with its own local.conf.
func (s *Staging) CheckServerConf(ctx context.Context, conf *ServerConf) error {
	return conf.checkWith(ctx, s.Console, s.inventory, s.hostNamed(conf.host.Name).files)
}

// UndoesLastEdit reports whether the operator's nats.conf matches the one that the node had before its current one. It
// returns false if that can't be determined.
func (s *Staging) UndoesLastEdit(ctx context.Context, node string) bool {
	output, err := s.hostNamed(node).Run(ctx, "settings_previous")
	if err != nil {
		return false
	}
	previous, err := base64.StdEncoding.DecodeString(output.Get("settings"))
	return err == nil && len(previous) > 0 && applied.AreSameSettings(nodeconf.CommonText(previous), s.configTexts.NATSConf)
}

// Withhold makes the next Install leave the given shares out of the nodes' files, and give each node its text from
// natsConfByNode, if it has one, instead of the edited nats.conf. The record of applied changes still includes both.
func (s *Staging) Withhold(ctx context.Context, shares []bus.AppShare, natsConfByNode map[string]*string) error {
	for _, h := range s.selected {
		if h.previousNATSConf == nil && natsConfByNode[h.Name] != nil {
			s.recordBeforeInstall = s.record             // needed if the edit fails and has to be undone
			h.filesWithEdit = onlySettingsFiles(h.files) // to be installed after all other changes
		}
		h.previousNATSConf = natsConfByNode[h.Name]
	}
	s.postponedShares = shares
	return s.buildAndCompareFiles(ctx, s.sources)
}

func onlySettingsFiles(files []remote.File) []remote.File {
	return slices.DeleteFunc(slices.Clone(files), func(f remote.File) bool { return !slices.Contains(settingsFiles, f.Name) })
}

// TrySettings tests the held-back edit of nats.conf with the node's own nats-server, without changing the node. Call it
// after Install.
func (s *Staging) TrySettings(ctx context.Context, node string) (_ Trial, err error) {
	h := s.hostNamed(node)
	if h.probe, err = h.Probe(ctx, h.filesWithEdit); err != nil {
		return Trial{}, err
	}
	err = s.testConfigOnNode(ctx, h)
	return h.trial, err
}

// InstallSettings installs the edited nats.conf on a node. Call TrySettings for that node first.
func (s *Staging) InstallSettings(ctx context.Context, lock remote.Lock, node string) error {
	h := s.hostNamed(node)
	if err := lock.On(h.Host).Send(ctx, h.probe.Changes); err != nil {
		return err
	}
	return s.installOn(ctx, lock, h, h.restartsNotCoveredByReload())
}

// RestoreSettings undoes InstallSettings, by reinstalling the node's previous nats.conf. The node keeps everything else
// that Install gave it.
func (s *Staging) RestoreSettings(ctx context.Context, lock remote.Lock, node string) (err error) {
	h := s.hostNamed(node)

	// h.files has the previous nats.conf, because the edit was held back. Find where the node's files differ from that.
	if h.probe, err = h.Probe(ctx, onlySettingsFiles(h.files)); err != nil || len(h.probe.Changes) == 0 {
		return err
	}

	if err := lock.On(h.Host).Send(ctx, h.probe.Changes); err != nil {
		return err
	}
	if err := s.installOn(ctx, lock, h, nil /* marks */); err != nil {
		return err
	}

	// Delete the backup if it now equals the installed files, so that deploy rollback undoes the same change on every
	// node.
	_, err = lock.On(h.Host).Change(ctx, "drop_unchanged_backup", h.backupID)
	return err
}

// RecordUndoneNATSConf corrects the cluster's record of the applied configuration, after an edit of nats.conf has
// failed on node and been undone. The record already has the edit, so "cluster fetch" or a recovery would hand it out.
// This adds a revision that has node's previous nats.conf again.
//
// otherChanges are the other changes of this run. exceptNodes still run with the edit.
func (s *Staging) RecordUndoneNATSConf(ctx context.Context, lock remote.Lock, node string, otherChanges []applied.Change, exceptNodes []string) error {
	texts := s.configTexts
	texts.NATSConf = *s.hostNamed(node).previousNATSConf + "\n"

	// Prefer the exact text that was recorded before this run, if it has the same settings.
	if before := s.recordBeforeInstall; before != nil && applied.AreSameSettings(before.NATSConf, texts.NATSConf) {
		texts.NATSConf = before.NATSConf
	}

	// The new revision has the wanted configuration, apart from nats.conf. It lists the run's other changes, which are
	// unfinished, so that the next run completes and audits them. If there are none, it lists the return to the
	// previous nats.conf.
	items := s.wantedItems.WithNATSConf(texts.NATSConf)
	revision := s.newRevision(otherChanges)
	if len(otherChanges) == 0 {
		revision.Changes = applied.Diff(s.wantedItems, items)
	}
	s.record = s.record.Next(texts, items, revision)
	if err := s.saveRecord(ctx, lock); err != nil {
		return err
	}
	s.saveSeen(applied.SeenOf(items)) // note that the operator's directory knows this revision

	// If nothing is unfinished, the nodes are up to date, apart from those that still run with the edit.
	if len(otherChanges) > 0 {
		return nil
	}
	return s.MarkCurrent(ctx, lock, exceptNodes...)
}

// RecordRestoredNATSConf corrects the cluster's record of the applied configuration, after a staged edit of nats.conf
// has failed, and the nodes have got the previous text back. It does nothing if the cluster has no record.
func RecordRestoredNATSConf(ctx context.Context, c dialog.Console, o Options, lock remote.Lock, previous string) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	if err := d.readNodes(ctx); err != nil || d.record == nil {
		return err
	}

	d.record = new(*d.record) // the nodes' records must stay as they were read
	d.record.NATSConf = previous + "\n"
	items := d.record.Items.WithNATSConf(d.record.NATSConf)
	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a corrupt seen file is left as it is
	return d.amendRecord(ctx, lock, items, applied.Diff(d.record.Items, items))
}
