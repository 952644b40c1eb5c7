package nodeconf

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// With computed sums the limits of a server neither fall nor creep up. Sums that are set lower them.
func TestComputedSpaceNeverFalls(t *testing.T) {
	for diskGB := range 30 {
		before := newServerLimits(&inventory.Inventory{StorageGB: 16, AccountsDiskGB: diskGB, AccountsMemoryMB: 300})
		installed := renderTemplate(JetStreamConf, nodeConfig{Server: before})
		inv := &inventory.Inventory{StorageGB: 16, AccountsMemoryMB: 128}
		if got := newServerLimits(KeepSpace(inv, installed)); got != before {
			t.Errorf("without accounts, %+v became %+v", before, got)
		}
		inv.StorageGB = 17
		if got := newServerLimits(KeepSpace(inv, installed)); got.DiskGB < before.DiskGB {
			t.Errorf("with more storage, %+v became %+v", before, got)
		}
		inv.SetsAccountsDisk = true
		inv.SetsAccountsMemory = true
		if got := newServerLimits(KeepSpace(inv, installed)); got.DiskGB != 17 || got.MemoryMB != 256 {
			t.Errorf("with sums that are set: %+v", got)
		}
	}
}
