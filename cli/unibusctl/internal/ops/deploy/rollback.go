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
	"unibus.internal/cli/unibusctl/internal/ops/operation"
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
	r := &rollback{deployment: d, to: to, uninstall: uninstall}
	if err := d.runOperation(ctx, "cluster.rollback", c.Yes, r.plan); err != nil {
		return err
	}
	return r.print()
}

// rollback is one run of Rollback.
type rollback struct {
	*deployment
	to        string
	uninstall bool

	reports []nodeReport
	// refusal is about the first running node that would lose its configuration or an account, or could not read its data.
	refusal error
}

func (r *rollback) plan(ctx context.Context) (operation.Plan, error) {
	if err := r.readNodes(ctx); err != nil {
		return operation.Plan{}, err
	}
	actions := map[string]string{"kept": "restore", "absent": "remove"}
	r.reports = []nodeReport{}
	last := []string{}
	differ := false
	for _, h := range r.selected { // query all nodes before changing any
		response, err := h.Run(ctx, "entries", r.to)
		if err != nil {
			return operation.Plan{}, err
		}
		h.backupID = response.Get("backup")
		last = append(last, h.Name+" "+h.backupID)
		differ = differ || h.backupID != r.selected[0].backupID
		changes := []fileChange{}
		for _, l := range response {
			if kind, path, _ := strings.Cut(l, " "); actions[kind] != "" {
				changes = append(changes, fileChange{path, actions[kind]})
			}
		}
		r.reports = append(r.reports, h.newReport(changes, true))
		if r.refusal == nil && !r.uninstall {
			r.refusal = cmp.Or(h.checkKeepsConfig(response.Get("runs"), changes), checkKeepsAccounts(response))
		}
		r.refusal = cmp.Or(r.refusal, r.checkRestoredPrograms(ctx, h))
	}
	// A stage may have reached only some nodes. The last backup of the others is then
	// that of an older stage, perhaps of the installation. The ids cannot tell which
	// nodes belong together, because a continued stage has two ids.
	if differ && len(r.options.Only) == 0 {
		return operation.Plan{}, bus.E(bus.Conflict, "the most recent deployment isn't the same on all nodes: %s", strings.Join(last, ", ")).
			WithHint("select each node that you want to roll back with --node NODE")
	}
	change := applied.Change{Item: applied.Rollback.Item(""), Effect: applied.Alters, Text: "roll back: " + strings.Join(last, ", ")}
	plan := operation.Plan{
		Changes: r.auditedTexts(change),
		Act:     func(ctx context.Context, lock remote.Lock) error { return r.restore(ctx, lock, change) },
	}
	if r.Yes {
		plan.Refusal = r.refusal
	}
	return plan, nil
}

func (r *rollback) restore(ctx context.Context, lock remote.Lock, change applied.Change) error {
	id := remote.BackupID(r.Now())
	r.recordRollback(ctx, lock, id, change)
	for i, h := range r.selected {
		if _, err := lock.On(h.Host).Change(ctx, "back", h.backupID, id); err != nil {
			return withResumeHint(err, r.selected[i:], r.options, r.uninstall)
		}
		r.Infof("%s: restored %s from backup %s", h.Name, term.Pluralize(len(r.reports[i].Changes), "file"), h.backupID)
	}
	return nil
}

func (r *rollback) print() error {
	if r.JSON {
		return r.Print(map[string]any{"done": r.Yes, "nodes": r.reports}, nil)
	}
	if r.Yes {
		return nil
	}
	for _, n := range r.reports {
		for _, change := range n.Changes {
			r.Printf("%s: %s %s", n.Node, change.Action, change.Path)
		}
	}
	if r.refusal != nil {
		r.Infof("Nothing was changed, and --yes would be refused: %v", r.refusal)
		return nil
	}
	r.Infof("Nothing was changed. Next: run the same command with --yes")
	return nil
}

func (d *deployment) checkRestoredPrograms(ctx context.Context, h *host) error {
	restored, _, err := inspectNodePrograms(ctx, h.Host, h.backupID)
	if err != nil {
		return err
	}
	return checkLevel(d.level, restored, fmt.Sprintf("in backup %s of %s", h.backupID, h.Name),
		"the upgrade is finished, so the only way back is to restore a backup from before it: unibusctl help upgrade")
}

// recordRollback adds a rollback to the record, so that no other directory undoes it unawares. The record forgets which programs
// are outdated, because going back is the purpose. A rollback may be the way out of a full disk, so it goes on without the record.
func (d *deployment) recordRollback(ctx context.Context, lock remote.Lock, id string, change applied.Change) {
	if d.record == nil {
		return
	}
	items := d.record.Items.Without(applied.Program, applied.Templates)
	items[change.Item] = id
	d.seen, _ = applied.ReadSeen(d.inventory.Path) // a damaged file stays as it is
	if err := d.amendRecord(ctx, lock, items, []applied.Change{change}); err != nil {
		d.WarnAlways("the rollback could not be recorded on all nodes: %v", err)
	}
}

// checkKeepsConfig returns an error if changes would remove the configuration from a node on which unit is running. The
// failure would show only at the next start, perhaps months later.
func (h *host) checkKeepsConfig(unit string, changes []fileChange) error {
	if unit == "" || !slices.Contains(changes, fileChange{remote.EtcDir + "/node.env", "remove"}) {
		return nil
	}
	return bus.E(bus.Conflict, "cannot roll back: node %s is running, and the rollback would remove its first installation, "+
		"leaving service %s unable to restart",
		h.Name, unit).
		WithHint("choose a later backup with --to ID. To remove unibus from this node, "+
			"run ssh %s systemctl disable --now unibus.target unibus-nats, then the same command. To skip this check, add --uninstall",
			h.SSH)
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
		return bus.E(bus.Internal, "cannot decode the previous accounts.conf received from the node")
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
		"the rollback stopped at %s, and the remaining nodes were not changed: %w", left[0].Name, err).
		WithHint("repair %s, then: %s", left[0].Name, bus.ShellLiteral(strings.Join(next, " && ")))}
}
