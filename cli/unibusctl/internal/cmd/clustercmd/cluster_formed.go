package clustercmd

import (
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

// findOwnDirectory returns the cluster directory of the cluster whose ops seed the command uses.
func findOwnDirectory(a *cmdutil.App) (cmdutil.ClusterFiles, error) {
	files := cmdutil.ClusterFiles{Inventory: a.Getenv("UNIBUS_INVENTORY")}
	if err := files.Resolve(a, target.AnyCluster); err != nil {
		return files, err
	}

	// The current directory may belong to another cluster than the profile does.
	usedKey, usedErr := cmdutil.ReadKey(a.Settings.OpsSeed)
	directoryKey, directoryErr := cmdutil.ReadKey(filepath.Join(files.Secrets, "ops.nk"))
	if usedErr != nil || directoryErr != nil || usedKey != directoryKey {
		return files, bus.E(bus.NotFound, "the cluster directory, with nodes.env and this cluster's keys, was not found")
	}
	return files, nil
}

// recordFormed notes in the cluster directory that the cluster has formed, so that `config render` gives the nodes
// their routes to themselves from now on. Call it only at stream.Level13 or later. Without a directory it does nothing.
func recordFormed(a *cmdutil.App) {
	files, err := findOwnDirectory(a)
	if err != nil {
		return
	}
	if err := nodeconf.RecordFormed(files.Inventory); err != nil {
		a.WarnAlways("%v", err)
	}
}
