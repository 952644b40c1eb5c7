package watchcmd

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/wording"
)

// noteBackups prints the state of the backups and the recovery file for `status`. The lines go to stderr and don't
// affect the exit code, which says only whether the cluster is serving.
func noteBackups(a *cmdutil.App, clusterReport *bus.Cluster) {
	if clusterReport == nil || clusterReport.Backups == nil {
		return
	}

	lines := describeBackups(*clusterReport.Backups, a.Now())
	if inv := target.InventoryInUse(&a.Console, a.TargetSettings()); inv != nil {
		// A local cluster makes no backups, so warn if its inventory declares some anyway.
		if local.IsInventory(inv.Path) && clusterReport.Backups.Declared {
			lines = append(lines, "WARNING: "+local.MakesNoBackups+". Remove them, and "+local.BackupAdvice)
		}
		lines = append(lines, describeRecoveryFile(inv.Path, a.Now())...)
	}

	for _, line := range lines {
		a.Infof("%s", line)
	}
}

// describeRecoveryFile returns the lines of a warning about the operator's recovery file, which is a saved copy of the
// cluster's keys and configuration. It warns if that file is outdated, or may be. Otherwise it returns nil.
func describeRecoveryFile(inventoryPath string, now time.Time) []string {
	// Read the current keys and configuration from the cluster directory.
	dir := filepath.Dir(inventoryPath)
	secrets := filepath.Join(dir, "secrets")
	current, err := recovery.Collect(inventoryPath, secrets, pki.Dir(filepath.Join(dir, "pki")), now)
	if err != nil {
		return nil // without the cluster's keys, this user couldn't create a recovery file anyway
	}

	// Creating or checking a recovery file leaves a record of its contents in the secrets directory. Outdated lists
	// what has changed since, and fails if there is no such record.
	switch changed, compareErr := current.Outdated(secrets); {
	case len(changed) > 0:
		// Name the first four changes, followed by "and N more".
		return []string{
			"WARNING: your recovery file is outdated: it is missing the current " + wording.JoinFirst(changed, 4, len(changed)),
			"Next: unibusctl recovery create --out FILE; or, if another operator has a newer file: unibusctl recovery use FILE",
		}
	case compareErr != nil && localfile.Exists(applied.SeenPath(inventoryPath)) && !local.IsInventory(inventoryPath):
		// There is no record. That matters only if the inventory has been deployed, which leaves a .seen file, and
		// isn't that of a cluster on this machine.
		return []string{"Your recovery file hasn't been checked against this cluster, so it may be outdated. To check it: " +
			"unibusctl recovery verify FILE"}
	}
	return nil
}

// describeBackups returns lines about the newest backup and its off-site copy, any problems, and what to do next.
func describeBackups(status bus.BackupStatus, now time.Time) (lines []string) {
	age := func(b *bus.BackupInfo) string { return wording.FormatDuration(now.Sub(b.CreatedAt)) }
	isScheduled := status.MaxAgeSeconds > 0
	switch {
	case status.Newest != nil:
		line := fmt.Sprintf("Newest backup: %s old, %s, on %s.", age(status.Newest), wording.FormatSize(status.Newest.Bytes), status.Newest.Host)
		switch {
		case status.Offsite != nil && !status.Offsite.ReadBack: // the upload wasn't verified at the destination
			line += " Your upload command last accepted a backup that is " + age(status.Offsite) + " old; nothing was read back to verify the upload."
		case status.Offsite != nil && !status.Offsite.CreatedAt.Before(status.Newest.CreatedAt):
			line += " It has left the site, and was found at the backup destination."
		case status.Offsite != nil:
			line += " Newest off-site copy: " + age(status.Offsite) + " old."
		case status.Declared: // the inventory schedules backups
			line += " None has left the site, so there is no off-site copy."
		}
		lines = append(lines, line)
	case isScheduled:
		lines = append(lines, "There is no complete backup yet.")
	}

	var steps []string
	for _, p := range status.Problems {
		lines = append(lines, "WARNING: "+p.What)
		if step := "Next: " + p.Next; !slices.Contains(steps, step) {
			steps = append(steps, step)
		}
	}
	if !isScheduled {
		steps = append(steps, "No backups are scheduled. To set them up: unibusctl help backups")
	}
	return append(lines, steps...)
}

func hasBackupProblem(clusterReport *bus.Cluster) bool {
	return clusterReport != nil && clusterReport.Backups != nil && len(clusterReport.Backups.Problems) > 0
}
