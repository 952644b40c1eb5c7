package local

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
)

func putAccount(t *testing.T, c *Cluster, name bus.AppAccount, limits map[string]string) (account inventory.Account) {
	t.Helper()
	must(t, c.Change(t.Context(), func(d *inventoryedit.Draft) (err error) {
		account, err = d.PutAccount(name, limits)
		return err
	}))
	return account
}

// A lower limit never lowers those of the servers, which a reload could not apply.
func TestLowerLimitKeepsTheSpace(t *testing.T) {
	c := configuredCluster(t)
	putAccount(t, c, "shop", map[string]string{"disk": "7GB", "memory": "200MB"})
	putAccount(t, c, "shop", map[string]string{"disk": "1GB", "memory": "1MB"})
	if got := string(c.installedJetStreamConf()); !strings.Contains(got, " 26GB\n") || !strings.Contains(got, " 328MB\n") {
		t.Error(got)
	}
}

// A row that a command writes gets more memory than a row that names no limit, and the nodes get the space for it.
func TestNewAccountGetsMoreMemory(t *testing.T) {
	c := configuredCluster(t)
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
	c := configuredCluster(t)
	must(t, os.MkdirAll(filepath.Join(c.storeDir("n2"), "jetstream", "APP_shop", "streams", "ORDERS"), 0o700))
	if err := c.saveOptionsAndConfigure(t.Context(), UpOptions{}); err == nil || !strings.Contains(err.Error(), "shop/ORDERS") {
		t.Errorf("without the account: %v", err)
	}
	putAccount(t, c, "shop", nil)
	must(t, c.saveOptionsAndConfigure(t.Context(), UpOptions{}))
}
