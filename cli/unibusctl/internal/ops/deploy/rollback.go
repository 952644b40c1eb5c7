package deploy

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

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
	ctx, unlock, err := d.lockIf(ctx, c.Yes)
	if err != nil {
		return err
	}
	defer unlock()
	if err := d.readNodes(ctx); err != nil {
		return err
	}
	actions := map[string]string{"kept": "restore", "absent": "remove"}
	all := []nodeReport{}
	last := []string{}
	differ := false
	var configLossErr error     // error for the first running node that would lose its configuration or an account, or could not read its data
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
		configLossErr = cmp.Or(configLossErr, d.checkRestoredPrograms(ctx, h))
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
		id := remote.BackupID(c.Now())
		change := d.recordRollback(ctx, id, last)
		for i, h := range d.hosts {
			if _, err := h.Run(ctx, "back", h.backupID, id); err != nil {
				return withResumeHint(err, d.hosts[i:], o, uninstall)
			}
			c.Infof("%s: restored %d files from backup %s", h.Name, len(all[i].Changes), h.backupID)
		}
		d.audit(ctx, []applied.Change{change})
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

func (d *deployment) checkRestoredPrograms(ctx context.Context, h *host) error {
	restored, _, err := readPrograms(ctx, h.Host, h.backupID)
	if err != nil {
		return err
	}
	return checkLevel(d.level, restored, fmt.Sprintf("in backup %s of %s", h.backupID, h.Name),
		"the upgrade is finished, so the only way back is to restore a backup from before it: unibusctl help upgrade")
}

// recordRollback adds a rollback to the record, so that no other directory undoes it unawares. The record forgets which programs
// are outdated, because going back is the purpose. A rollback may be the way out of a full disk, so it goes on without the record.
func (d *deployment) recordRollback(ctx context.Context, id string, backups []string) applied.Change {
	change := applied.Change{Item: applied.Rollback.Item(""), Effect: applied.Alters, Text: "roll back: " + strings.Join(backups, ", ")}
	if d.record == nil {
		return change
	}
	items := d.record.Items.Without(applied.Program, applied.Templates)
	items[change.Item] = id
	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a damaged file stays as it is
	if err := d.amendRecord(ctx, items, []applied.Change{change}); err != nil {
		d.WarnAlways("the rollback is not recorded on all nodes: %v", err)
	}
	return change
}

// checkKeepsConfig returns an error if changes would remove the configuration from a node on which unit is running. The
// failure would show only at the next start, perhaps months later.
func (h *host) checkKeepsConfig(unit string, changes []fileChange) error {
	if unit == "" || !slices.Contains(changes, fileChange{remote.EtcDir + "/node.env", "remove"}) {
		return nil
	}
	return bus.E(bus.Conflict, "%s is running, and this would undo its first stage: %s could not start again", h.Name, unit).
		WithHint("--to ID names a later backup; to take unibus off this node: ssh %s systemctl disable --now unibus.target unibus-nats, then the same command; or at once with --uninstall", h.SSH)
}

// checkKeepsAccounts returns an error if a rollback would restore a configuration without an account that has streams. entries is
// the node's description of that rollback.
func checkKeepsAccounts(entries remote.ScriptOutput) error {
	encoded := entries.Get("accounts")
	if encoded == "" { // the file stays as it is
		return nil
	}
	text, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return bus.E(bus.Internal, "cannot decode the earlier accounts.conf that the node has sent")
	}
	return remote.CheckAccountsKept(nodeconf.DeclaredAccounts(text), entries.AppStreams())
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
