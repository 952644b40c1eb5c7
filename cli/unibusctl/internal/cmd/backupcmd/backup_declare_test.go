package backupcmd

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// The first backup declare spreads the nodes' backups over the day. A later one leaves the operator's schedule alone.
func TestFirstDeclarationSpreadsBackups(t *testing.T) {
	secrets := t.TempDir()
	file := inventory.Edit("nodes.env", []byte("UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=public\nNODE_1='n1 public=198.18.0.1'\n"))
	declare := func() inventory.BackupSettings {
		t.Helper()
		before, err := file.Parse()
		if err != nil {
			t.Fatal(err)
		}
		if err := (&BackupSetup{Destination: "/mnt/backups"}).editInventory(file, before.Backup, secrets); err != nil {
			t.Fatal(err)
		}
		after, err := file.Parse()
		if err != nil {
			t.Fatal(err)
		}
		return after.Backup
	}
	if !declare().IsSpread {
		t.Errorf("the first declaration doesn't spread the backups:\n%s", file.Bytes())
	}
	file.Delete("BACKUP_SPREAD")
	if declare().IsSpread {
		t.Errorf("the second declaration has changed the schedule:\n%s", file.Bytes())
	}
}
