package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
)

// nodeReport describes one node in the JSON output of `deploy plan`, `deploy stage` and `deploy rollback`.
type nodeReport struct {
	Node    string       `json:"node"`
	SSH     string       `json:"ssh"`
	Changes []fileChange `json:"changes"`
	Restart []string     `json:"restart" doc:"The systemd units that must restart to pick up the files."`
	Backup  string       `json:"backup" doc:"The backup of the node's previous files, which stage creates and rollback restores."`
}

// fileChange is one file that a command installs, restores or removes.
type fileChange struct {
	Path   string `json:"path"`
	Action string `json:"what" doc:"The action: create, replace, owner (a change of owner or mode), restore or remove."`
}

// newReport returns the report for node h: the changed files and, if the node is running, the units that need a
// restart.
func (h *host) newReport(changes []fileChange, running bool) nodeReport {
	n := nodeReport{Node: h.Name, SSH: h.SSH, Changes: changes, Restart: []string{}, Backup: h.backupID}
	if running {
		n.Restart = unitsToRestart(changes)
	}
	return n
}

// unitsToRestart returns the systemd units that need a restart, because they read one of the changed files only at
// startup. They are listed in the order in which they must stop.
func unitsToRestart(changes []fileChange) []string {
	units := []string{}
	for _, service := range []struct {
		unit  string
		reads []string
	}{
		{"unibus-membership", []string{"/usr/sbin/unibus-membership", "/etc/unibus/membership.env", "/etc/unibus/tls/client-ca.crt", "/etc/unibus/creds/membership-"}},
		{"unibus-authcallout", []string{"/usr/sbin/unibus-authcallout", "/etc/unibus/authcallout.env", "/etc/unibus/tls/client-ca.crt", "/etc/unibus/creds/authcallout-", "/etc/unibus/creds/issuer", "/etc/unibus/creds/xkey"}},
		{"unibus-nats", []string{"/usr/lib/unibus/nats-server", "/etc/unibus/nats/", "/etc/unibus/tls/server.", "/etc/unibus/tls/route.", "/etc/unibus/tls/cluster-ca.crt"}},
	} {
		pathPrefixes := append(service.reads, unitFile(service.unit))
		if slices.ContainsFunc(changes, func(c fileChange) bool {
			return slices.ContainsFunc(pathPrefixes, func(p string) bool { return strings.HasPrefix(c.Path, p) })
		}) {
			units = append(units, service.unit)
		}
	}
	return units
}

// unitFile returns the path of a unit. It is also the prefix of the unit's drop-ins.
func unitFile(unit string) string { return "/usr/lib/systemd/system/" + unit + ".service" }

// rolloutCommand returns the `cluster rollout` subcommand that activates the staged files: "restart" if the systemd unit of a
// running service has changed, and "upgrade" otherwise. An upgrade cannot detect changed units, because a process does not
// reveal the unit file that started it.
func rolloutCommand(reports []nodeReport) string {
	for _, n := range reports {
		for _, unit := range n.Restart {
			if slices.ContainsFunc(n.Changes, func(c fileChange) bool { return strings.HasPrefix(c.Path, unitFile(unit)) }) {
				return "restart"
			}
		}
	}
	return "upgrade"
}

func (h *host) fileChanges() []fileChange {
	changes := []fileChange{}
	for _, c := range h.probe.Changes {
		changes = append(changes, fileChange{c.Target.Path, c.Action})
	}
	return changes
}

// nextCommand returns the least disruptive command that activates the staged files, as a suggestion for the operator.
// Call it before the files are installed.
func (d *deployment) nextCommand() string {
	if empty := d.emptyBesideSurvivor(); empty != nil {
		return string(remote.ReplaceBothCommand(empty[0], empty[1]))
	}

	if NeedsConversion(d.level) {
		return "if you have a copy of the data: " + bus.Command("unibusctl deploy start --inventory %s --yes", d.inventory.Path)
	}

	var needRestart []nodeReport
	needsStart, needsAccountsFirst := false, false
	for _, h := range d.selected {
		needsStart = needsStart || h.level == 0 // the node has no data yet
		if len(h.restartsNotCoveredByReload()) > 0 {
			needRestart = append(needRestart, h.newReport(h.fileChanges(), true /* running */))
		}

		// A share gives one account access to another's subjects. If it were reloaded together with a new account that
		// it uses, it would lose messages, so the account must be loaded first.
		accounts := nodeconf.DeclaredAccounts(h.installedFiles[nodeconf.AccountsConf])
		hasAccount := func(name bus.AppAccount) bool { return !h.isDeployed() || slices.Contains(accounts, name) }
		needsAccountsFirst = needsAccountsFirst || inventory.CheckShareOrder(d.inventory.Shares, hasAccount) != nil
	}

	activate := "unibusctl cluster rollout reload"
	switch {
	case slices.ContainsFunc(d.selected, d.hasOtherSettings): // a node's nats.conf differs from the operator's
		activate = "unibusctl cluster apply, which tries the edited nats.conf on one node at a time"
	case len(needRestart) > 0:
		activate = "unibusctl cluster rollout " + rolloutCommand(needRestart)
	case needsAccountsFirst:
		activate = "unibusctl cluster apply, which loads a new account before its share"
	}

	if needsStart {
		return bus.Command("unibusctl deploy start --inventory %s --yes", d.inventory.Path) + "; on nodes that are running: " + activate
	}
	return activate
}

// emptyBesideSurvivor returns the two nodes without data in a three-node cluster whose third node has data. In any
// other case it returns nil.
func (d *deployment) emptyBesideSurvivor() (empty []*remote.Host) {
	for _, h := range d.allNodes {
		if h.err == nil && h.level == 0 {
			empty = append(empty, h.Host)
		}
	}
	if len(d.allNodes) != stream.Replicas || len(empty) != 2 || d.level == 0 {
		return nil
	}
	return empty
}

// printPlan prints, for each node, the files that differ and the systemd units that need a restart. For `deploy plan`,
// it shows the diffs. For `deploy stage`, isInstalled is true, and it suggests nextCommand instead.
func (d *deployment) printPlan(ctx context.Context, isInstalled bool, nextCommand string) error {
	reports := []nodeReport{}
	changeCount := 0
	for _, h := range d.selected {
		changes := h.fileChanges()
		changeCount += len(changes)

		// The bool says whether anything can be running there. probe.Name is empty on a host that never got any files.
		reports = append(reports, h.newReport(changes, h.probe.Name != ""))
	}
	if d.Invoked().JSON {
		return d.Print(map[string]any{"done": isInstalled, "nodes": reports}, nil)
	}

	for i, h := range d.selected {
		if len(h.probe.Changes) == 0 {
			d.Printf("%s: nothing differs", h.Name)
			continue
		}
		if !isInstalled {
			if err := d.printDiff(ctx, h); err != nil {
				return err
			}
		}

		// reports[i].Restart lists every unit that uses a changed file. Mention only those for which a reload isn't
		// enough. Match by prefix, because a nats-server configuration that can't be reloaded is listed as the unit's
		// name plus a suffix.
		for _, unit := range reports[i].Restart {
			if slices.ContainsFunc(h.restartsNotCoveredByReload(), func(restart string) bool { return strings.HasPrefix(restart, unit) }) {
				d.Infof("%s: %s runs with the new files after its next restart", h.Name, unit)
			}
		}
	}

	switch {
	case changeCount == 0: // no advice is needed
	case isInstalled:
		d.Infof("Next: %s", nextCommand)
	default:
		d.Infof("Nothing was changed. Next: unibusctl deploy stage ... --yes")
	}
	return nil
}

// isText reports whether a diff of the file is readable and shows no secret.
func isText(c remote.Change) bool { return !c.Target.Secret && !bytes.ContainsRune(c.Data, 0) }

// printDiff lists each file that differs on node h. For replaced text files without secrets, it also prints the output
// of `diff -u`.
func (d *deployment) printDiff(ctx context.Context, h *host) error {
	var textFiles []string
	for _, c := range h.probe.Changes {
		if c.Action == "replace" && isText(c) {
			textFiles = append(textFiles, c.Name)
		}
	}
	deployed, err := h.Read(ctx, textFiles...)
	if err != nil {
		return err
	}

	for _, c := range h.probe.Changes {
		note := ""
		if c.Target.Secret {
			note = ", secret"
		}
		d.Printf("%s: %s %s (%04o %s%s)", h.Name, c.Action, c.Target.Path, c.Target.Mode, c.Target.Owner, note)

		// Only the replaced text files were read. A NUL byte means that the installed file is binary after all.
		old, ok := deployed[c.Name]
		if !ok || bytes.ContainsRune(old, 0) {
			continue
		}
		out, err := d.runDiff(ctx, h.Name+":"+c.Target.Path, old, c.Data)
		if err != nil {
			return err
		}
		d.PrintText(out)
	}
	return nil
}

// runDiff returns a unified diff of before and after, made by the local diff program. It returns "" if there is no such
// program.
func (d *deployment) runDiff(ctx context.Context, label string, before, after []byte) (string, error) {
	program, err := exec.LookPath("diff")
	if err != nil {
		return "", nil // a plan is useful without diffs too
	}

	oldPath := filepath.Join(d.workDir, "old")
	newPath := filepath.Join(d.workDir, "new")
	if err := errors.Join(os.WriteFile(oldPath, before, 0o600), os.WriteFile(newPath, after, 0o600)); err != nil {
		return "", fmt.Errorf("compare: %w", err)
	}

	out, err := exec.CommandContext(ctx, program, "-u", "--label", label, "--label", "new", oldPath, newPath).Output()
	var exit *exec.ExitError
	if err != nil && (!errors.As(err, &exit) || exit.ExitCode() != 1) { // exit code 1 only means that the files differ
		return "", fmt.Errorf("cannot compare the files with diff: %w", err)
	}
	return string(out), nil
}
