package watchcmd

import (
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/wording"
)

// noteInterruptedCommands warns about interrupted operations, and tells the operator which commands to run again. It reads only
// the cluster directory, so it also works while the cluster is down, and before an installation has saved a profile.
func noteInterruptedCommands(a *cmdutil.App) {
	// Prefer the inventory in the working directory. If there is none, use that of the cluster in use.
	inventoryPath := inventory.FileName
	if inv := target.InventoryInUse(&a.Console, a.TargetSettings()); inv != nil && !localfile.Exists(inventoryPath) {
		inventoryPath = inv.Path
	}

	const repeat = "WARNING: `%s` has not finished in this cluster directory. Unless it is still running, run it again with the same arguments."
	if localfile.Exists(install.UnfinishedInitFile(inventoryPath)) {
		a.Infof(repeat, "unibusctl cluster init")
	}
	if localfile.Exists(install.UnfinishedRestoreFile(inventoryPath)) {
		a.Infof(repeat, "unibusctl recovery restore")
	}

	for _, note := range operation.Unfinished(inventoryPath) {
		a.Infof("WARNING: a change that began %s ago has not finished, which may explain any problems above. If the change was "+
			"finished another way, delete the file %s to clear this warning.", wording.FormatDuration(a.Now().Sub(note.Began)), note.Path)
		if note.Mistake != "" {
			a.Infof("It ended with this error: %s", note.Mistake)
			a.Infof("Correct that first, and then run it again: %s", note.Command())
			continue
		}
		a.Infof("Unless the command is still running, run it again: %s", note.Command())
	}
}
