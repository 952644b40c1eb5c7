package deploy

import (
	"context"
	"encoding/base64"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

var backupIDPattern = regexp.MustCompile(`^[0-9TZ.]{1,32}$`)

// Rollback undoes a Stage by restoring the nodes' files from the given backup, or from the latest one if backupID is
// empty. Without --yes it only lists the files. It returns a bus.Conflict error if o.Only is empty and the nodes'
// latest backups differ. Unless uninstall is set, it also returns that error rather than remove the configuration of a
// running node.
func Rollback(ctx context.Context, c dialog.Console, o Options, backupID string, uninstall bool) error {
	if backupID != "" && !backupIDPattern.MatchString(backupID) {
		return clierr.Usagef("invalid backup ID %s", wording.Quote(backupID))
	}

	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}

	r := &rollback{deployment: d, targetBackup: backupID, uninstall: uninstall}
	if err := d.runOperation(ctx, "cluster.rollback", c.Invoked().Yes, r.plan); err != nil {
		return err
	}
	return r.print()
}

// rollback is one run of Rollback.
type rollback struct {
	*deployment
	targetBackup string
	uninstall    bool

	reports []nodeReport
	// unsafeErr is the reason to reject the rollback, or nil. It concerns the first node that would lose its
	// configuration or an account, get a removed account back, or couldn't read its data.
	unsafeErr error
}

// plan prepares a rollback of the selected nodes, without changing them. Each deployment leaves a backup of the files
// that it replaced, and a rollback puts those back.
//
// It stores each node's file changes in r.reports, and the reason why the rollback is unsafe, if any, in r.unsafeErr.
func (r *rollback) plan(ctx context.Context) (operation.Plan, error) {
	if err := r.readNodes(ctx); err != nil {
		return operation.Plan{}, err
	}

	// A backup lists each file as "kept" (it has a copy) or "absent" (the file didn't exist before).
	actionByFileState := map[string]string{"kept": "restore", "absent": "remove"}
	r.reports = []nodeReport{}
	nodeBackups := []string{}
	backupsDiffer := false
	for _, h := range r.selected {
		// Ask the node for its backup's ID and files.
		response, err := h.Run(ctx, "entries", r.targetBackup)
		if err != nil {
			return operation.Plan{}, err
		}
		h.backupID = response.Get("backup")
		nodeBackups = append(nodeBackups, h.Name+" "+h.backupID)
		backupsDiffer = backupsDiffer || h.backupID != r.selected[0].backupID

		// Turn the lines "STATE PATH" into the changes to report.
		changes := []fileChange{}
		for _, line := range response {
			if state, path, _ := strings.Cut(line, " "); actionByFileState[state] != "" {
				changes = append(changes, fileChange{path, actionByFileState[state]})
			}
		}
		r.reports = append(r.reports, h.newReport(changes, true /* running */)) // assume so, in order to list the units that need a restart

		if r.unsafeErr == nil { // keep the first objection
			r.unsafeErr = r.checkSafeOn(ctx, h, response, changes)
		}
	}
	// If the nodes' latest backups differ, the last deployment may have reached only some nodes. The others would go
	// back further, perhaps to before their installation. But it may also have been interrupted and resumed, which
	// gives it two IDs. We can't tell, so the operator must select the nodes.
	if backupsDiffer && len(r.options.Only) == 0 {
		return operation.Plan{}, bus.E(bus.Conflict, "the most recent deployment isn't the same on all nodes: %s", strings.Join(nodeBackups, ", ")).
			WithHint("select each node that you want to roll back with --node NODE")
	}

	// Describe the rollback as one change, for the audit log and the cluster's record of applied changes.
	change := applied.Change{Item: applied.Rollback.Item(""), Effect: applied.Alters, Text: "roll back: " + strings.Join(nodeBackups, ", ")}
	plan := operation.Plan{
		Changes: r.auditedTexts(change),
		Act:     func(ctx context.Context, lock remote.Lock) error { return r.restore(ctx, lock, change) },
	}
	if r.Invoked().Yes { // --yes; a dry run prints the objection instead of failing
		plan.Refusal = r.unsafeErr
	}
	return plan, nil
}

// restore records the rollback, and then restores each selected node's files from its backup. The replaced files go
// into a new backup.
func (r *rollback) restore(ctx context.Context, lock remote.Lock, change applied.Change) error {
	newBackupID := remote.BackupID(r.Now())
	r.recordRollback(ctx, lock, newBackupID, change)
	for i, h := range r.selected {
		if _, err := lock.On(h.Host).Change(ctx, "back", h.backupID, newBackupID); err != nil { // the node script's rollback function
			return withResumeHint(err, r.selected[i:], r.options, r.uninstall)
		}
		r.Infof("%s: restored %s from backup %s", h.Name, wording.Pluralize(len(r.reports[i].Changes), "file"), h.backupID)
	}
	return nil
}

// print shows the files that the rollback affects: as JSON, or as text in a dry run.
func (r *rollback) print() error {
	if r.Invoked().JSON { // with --yes, the rollback has been carried out
		return r.Print(map[string]any{"done": r.Invoked().Yes, "nodes": r.reports}, nil)
	}
	if r.Invoked().Yes {
		return nil // restore has already reported each node
	}

	for _, n := range r.reports {
		for _, change := range n.Changes {
			r.Printf("%s: %s %s", n.Node, change.Action, change.Path)
		}
	}

	if r.unsafeErr != nil {
		r.Infof("Nothing was changed, and --yes would be refused: %v", r.unsafeErr)
		return nil
	}
	r.Infof("Nothing was changed. Next: run the same command with --yes")
	return nil
}

// checkRestoredPrograms returns an error if the binaries that a rollback would restore on node h can't read the
// cluster's data.
func (d *deployment) checkRestoredPrograms(ctx context.Context, h *host) error {
	restored, _, err := inspectNodePrograms(ctx, h.Host, h.backupID)
	if err != nil {
		return err
	}
	return checkLevel(d.level, restored, fmt.Sprintf("in backup %s of %s", h.backupID, h.Name), // d.level is the cluster's storage format level
		"the upgrade is finished, so the only way back is to restore a backup from before it: unibusctl help upgrade")
}

// recordRollback adds a rollback to the nodes' record of the applied configuration, so that other operators don't undo
// it by accident. id identifies this rollback. A failure is only a warning, because a rollback may be the way out of a
// full disk.
func (d *deployment) recordRollback(ctx context.Context, lock remote.Lock, id string, change applied.Change) {
	if d.record == nil {
		return
	}

	// Drop the recorded versions of the binaries and templates, because returning to older ones is the purpose of a
	// rollback.
	items := d.record.Items.Without(applied.Program, applied.Templates)
	items[change.Item] = id

	// Load the file that records what the operator's directory knows of the cluster, so that amendRecord adds this
	// rollback to it. If the file is corrupt, d.seen is nil, and amendRecord leaves the file alone.
	d.seen, _ = applied.ReadSeen(d.inventory.Path)
	if err := d.amendRecord(ctx, lock, items, []applied.Change{change}); err != nil {
		d.WarnAlways("the rollback could not be recorded on all nodes: %v", err)
	}
}

// checkSafeOn returns the first objection to rolling back h, whose backup has the given entries and would make changes.
// Unless the operator is uninstalling, a running node must keep its configuration, and accounts with streams must stay.
// In any case, the old binaries must be able to read the data.
func (r *rollback) checkSafeOn(ctx context.Context, h *host, entries remote.ScriptOutput, changes []fileChange) error {
	if !r.uninstall {
		runningUnit := entries.Get("runs") // empty if none runs
		if err := h.checkKeepsConfig(runningUnit, changes); err != nil {
			return err
		}
		if err := checkKeepsAccounts(entries); err != nil {
			return err
		}
	}
	if err := r.checkRestoredPrograms(ctx, h); err != nil {
		return err
	}
	return r.checkReturningAccounts(ctx, entries)
}

// checkKeepsConfig returns an error if a rollback's changes would remove the configuration from a running node. Such a
// node would keep running, and fail only at its next start, perhaps months later. runningUnit is one of the node's
// running systemd units, or "" if none runs.
func (h *host) checkKeepsConfig(runningUnit string, changes []fileChange) error {
	if runningUnit == "" || !slices.Contains(changes, fileChange{remote.EtcDir + "/node.env", "remove"}) {
		return nil
	}
	return bus.E(bus.Conflict, "cannot roll back: node %s is running, and the rollback would remove its first installation, "+
		"leaving service %s unable to restart",
		h.Name, runningUnit).
		WithHint("choose a later backup with --to ID. To remove unibus from this node, "+
			"run ssh %s systemctl disable --now unibus.target unibus-nats, then the same command. To skip this check, add --uninstall",
			h.SSH)
}

// checkKeepsAccounts returns an error if a rollback would restore a configuration that lacks an account with streams.
// entries is the node's description of that rollback.
func checkKeepsAccounts(entries remote.ScriptOutput) error {
	accounts, isChanged, err := restoredAccounts(entries)
	if err != nil || !isChanged {
		return err
	}
	return remote.CheckAccountsKept(accounts, entries.AppStreams())
}

// checkReturningAccounts returns an error if a rollback would bring back a removed account that old credentials open.
// entries is the node's description of that rollback.
func (r *rollback) checkReturningAccounts(ctx context.Context, entries remote.ScriptOutput) error {
	accounts, _, err := restoredAccounts(entries)
	if err != nil {
		return err
	}
	return r.checkNewAccounts(ctx, accounts, entries.AppStreams())
}

// restoredAccounts returns the application accounts in the accounts.conf that a rollback would restore. isChanged is
// false if it restores none.
func restoredAccounts(entries remote.ScriptOutput) (accounts []bus.AppAccount, isChanged bool, err error) {
	encoded := entries.Get("accounts")
	text, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return nil, false, bus.E(bus.Internal, "cannot decode the previous accounts.conf received from the node")
	}
	return nodeconf.DeclaredAccounts(text), encoded != "", nil
}

// withResumeHint adds to err the commands that resume the rollback on the remaining nodes. Each command names the
// backup to restore instead of using the latest one. That is because the failed node may really have finished, and its
// latest backup would then be the one that the rollback itself made.
func withResumeHint(err error, remaining []*host, o Options, uninstall bool) error {
	var commands []string
	for _, h := range remaining {
		options := []string{"--inventory", o.Inventory, "--node", h.Name, "--to", h.backupID, "--yes"}
		if o.SSHConfig != "" {
			options = append(options, "--ssh-config", o.SSHConfig)
		}
		if uninstall {
			options = append(options, "--uninstall")
		}
		commands = append(commands, bus.Command("unibusctl deploy rollback %s", options))
	}

	return &clierr.OutcomeError{Err: bus.E(bus.CodeOf(err),
		"the rollback stopped at %s, and the remaining nodes were not changed: %w", remaining[0].Name, err).
		WithHint("repair %s, then: %s", remaining[0].Name, bus.ShellLiteral(strings.Join(commands, " && ")))}
}
