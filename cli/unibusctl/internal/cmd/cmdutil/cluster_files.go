package cmdutil

import (
	"path/filepath"

	"unibus.internal/cli/unibusctl/internal/term"
)

const InventoryName = "nodes.env"

// DefaultInventory returns the inventory in the working directory. If there is none, it returns the one in the cluster directory
// that holds the ops seed, so that a profile works from anywhere.
func DefaultInventory(a *App) string {
	if term.Exists(InventoryName) || a.Settings.OpsSeed == "" {
		return InventoryName
	}
	besideSecrets := filepath.Join(filepath.Dir(a.Settings.OpsSeed), "..", InventoryName)
	if term.Exists(besideSecrets) {
		return besideSecrets
	}
	return InventoryName
}
