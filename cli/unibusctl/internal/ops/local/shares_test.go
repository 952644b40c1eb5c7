package local

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
)

var ordersShare = bus.AppShare{From: "shop", To: "stats", Kind: bus.ShareSubjects, Subject: "orders.>"}

// A stopped cluster gets a share only if a node has noted level 10, and a refusal leaves the inventory as it was.
func TestStoppedClusterGetsSharesFromLevel10(t *testing.T) {
	c := configuredCluster(t)
	for _, name := range []bus.AppAccount{"shop", "stats"} {
		putAccount(t, c, name, nil)
	}
	must(t, c.saveState())
	levelFile := filepath.Join(c.storeDir("n2"), "jetstream", "_unibus", "level")
	must(t, os.MkdirAll(filepath.Dir(levelFile), 0o700))
	must(t, os.WriteFile(levelFile, []byte("9\n"), 0o600))
	add := func(d *inventoryedit.Draft) error {
		_, err := d.AddShare(ordersShare)
		return err
	}
	if err := c.Change(t.Context(), add); !strings.Contains(fmt.Sprint(err), "need storage format version 10") || len(c.inventory.Shares) > 0 {
		t.Errorf("at level 9: %v, and the shares %v", err, c.inventory.Shares)
	}
	must(t, os.WriteFile(levelFile, []byte("10\n"), 0o600))
	if err := c.Change(t.Context(), add); err != nil || len(c.inventory.Shares) != 1 {
		t.Errorf("at level 10: %v, and the shares %v", err, c.inventory.Shares)
	}
}

func TestSharesMoveToThreeMachines(t *testing.T) {
	with := &inventory.Inventory{Shares: []bus.AppShare{ordersShare}}
	without := &inventory.Inventory{}
	for _, c := range []struct {
		current, target *inventory.Inventory
		want            string
	}{
		{with, with, "<nil>"},
		{with, without, "lacks the share"},
		{without, with, "which doesn't exist in the local cluster"},
	} {
		if err := checkTargetHasAccounts(c.current, c.target); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%v, want %q", err, c.want)
		}
	}
}
