package local

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
)

var ordersShare = bus.AppShare{From: "shop", To: "stats", Kind: bus.ShareSubjects, Subject: "orders.>"}

// A stopped cluster gets a share only if its data needs no conversion, and a refusal leaves the inventory as it was.
func TestStoppedClusterGetsSharesOnceConverted(t *testing.T) {
	c := configuredCluster(t)
	for _, name := range []bus.AppAccount{"shop", "stats"} {
		putAccount(t, c, name, nil)
	}
	must(t, c.saveState())
	users := filepath.Join(c.storeDir("n2"), "jetstream", "CTRL", "streams", "KV_UNIBUS_users", "meta.inf")
	must(t, os.MkdirAll(filepath.Dir(users), 0o700))
	add := func(d *inventoryedit.Draft) error {
		_, err := d.AddShare(ordersShare)
		return err
	}

	for _, level := range []string{"", "2", "11"} {
		must(t, os.WriteFile(users, fmt.Appendf(nil, `{"name":"KV_UNIBUS_users","metadata":{"unibus-layout":%q}}`, level), 0o600))
		if err := c.Change(t.Context(), add); !strings.Contains(fmt.Sprint(err), "must be converted") || len(c.Inventory.Shares) > 0 {
			t.Errorf("at level %q: %v, and the shares %v", level, err, c.Inventory.Shares)
		}
	}
	must(t, os.WriteFile(users, []byte(`{"name":"KV_UNIBUS_users","metadata":{"unibus-layout":"12"}}`), 0o600))
	if err := c.Change(t.Context(), add); err != nil || len(c.Inventory.Shares) != 1 {
		t.Errorf("at level 12: %v, and the shares %v", err, c.Inventory.Shares)
	}
}
