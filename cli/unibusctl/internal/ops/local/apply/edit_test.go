//go:build linux

package apply

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/local/localtest"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

func putAccount(t *testing.T, c *Editor, name bus.AppAccount, limits map[string]string) (account inventory.Account) {
	t.Helper()
	must(t, c.Change(t.Context(), func(d *inventoryedit.Draft) (err error) {
		account, err = d.PutAccount(name, limits)
		return err
	}))
	return account
}

// A lower limit never lowers those of the servers, which a reload could not apply.
func TestLowerLimitKeepsTheSpace(t *testing.T) {
	c := &Editor{Cluster: localtest.Configured(t)}
	putAccount(t, c, "shop", map[string]string{"disk": "7GB", "memory": "200MB"})
	putAccount(t, c, "shop", map[string]string{"disk": "1GB", "memory": "1MB"})
	limits, err := os.ReadFile(c.Path("n1", "etc", nodeconf.JetStreamConf))
	must(t, err)
	if got := string(limits); !strings.Contains(got, " 26GB\n") || !strings.Contains(got, " 328MB\n") {
		t.Error(got)
	}
}

// A row that a command writes gets more memory than a row that names no limit, and the nodes get the space for it.
func TestNewAccountGetsMoreMemory(t *testing.T) {
	c := &Editor{Cluster: localtest.Configured(t)}
	text, err := os.ReadFile(c.Path(inventory.FileName))
	must(t, err)
	must(t, os.WriteFile(c.Path(inventory.FileName), append(text, "ACCOUNT_1=ci ACCOUNTS_DISK_GB=1\n"...), 0o600))
	old := putAccount(t, c, "ci", map[string]string{"streams": "3"})
	added := putAccount(t, c, "shop", nil)
	if old.Limits.Memory != 32<<20 || added.Limits.Memory != 128<<20 || c.Inventory.AccountsMemoryMB != 160 {
		t.Errorf("%s, %s, and %d MB for both", old.Row(), added.Row(), c.Inventory.AccountsMemoryMB)
	}
}

// A stopped cluster does not start without an account whose streams are in a store.
func TestUpKeepsAccountsWithStreams(t *testing.T) {
	c := &Editor{Cluster: localtest.Configured(t)}
	must(t, os.MkdirAll(filepath.Join(c.StoreDir("n2"), "jetstream", "APP_shop", "streams", "ORDERS"), 0o700))
	if err := CheckInventory(t.Context(), c.Cluster); err == nil || !strings.Contains(err.Error(), "shop/ORDERS") {
		t.Errorf("without the account: %v", err)
	}
	putAccount(t, c, "shop", nil)
	must(t, CheckInventory(t.Context(), c.Cluster))
}

var ordersShare = bus.AppShare{From: "shop", To: "stats", Kind: bus.ShareSubjects, Subject: "orders.>"}

// A stopped cluster gets a share only if its data needs no conversion, and a refusal leaves the inventory as it was.
func TestStoppedClusterGetsSharesOnceConverted(t *testing.T) {
	c := &Editor{Cluster: localtest.Configured(t)}
	for _, name := range []bus.AppAccount{"shop", "stats"} {
		putAccount(t, c, name, nil)
	}
	must(t, os.WriteFile(c.Path("processes.json"), []byte("{}"), 0o600))
	users := filepath.Join(c.StoreDir("n2"), "jetstream", "CTRL", "streams", "KV_UNIBUS_users", "meta.inf")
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

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
