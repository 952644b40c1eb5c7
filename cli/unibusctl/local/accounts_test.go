package local

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Changing the accounts keeps the operator's other lines, and never lowers the space, which a reload could not apply.
func TestAccountsInTheInventory(t *testing.T) {
	c := configuredCluster(t)
	path := c.path(inventoryFile)
	text, err := os.ReadFile(path)
	must(t, err)
	mine := "STORAGE_GB=20 ACCOUNTS_DISK_GB=9 # the large disk\r\nexport ACCOUNT_4='ci streams=3' # for builds\n#ACCOUNT_9=later\n"
	must(t, os.WriteFile(path, append(text, mine...), 0o600))
	_, isNew, err := c.AddAccount(t.Context(), "shop", map[string]string{"memory": "200MB"})
	if must(t, err); !isNew {
		t.Error("shop is not new")
	}
	got, err := os.ReadFile(path)
	must(t, err)
	want := string(text) + `STORAGE_GB=20 # the large disk
# for builds
#ACCOUNT_9=later
ACCOUNTS_DISK_GB=9
ACCOUNTS_MEMORY_MB=232
ACCOUNT_1="ci disk=1GB memory=32MB streams=3 consumers=250 connections=500"
ACCOUNT_2="shop disk=1GB memory=200MB streams=20 consumers=250 connections=500"
`
	if string(got) != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// A row that a command writes gets more memory than a row that names no limit, and the nodes get the space for it.
func TestNewAccountGetsMoreMemory(t *testing.T) {
	c := configuredCluster(t)
	text, err := os.ReadFile(c.path(inventoryFile))
	must(t, err)
	must(t, os.WriteFile(c.path(inventoryFile), append(text, "ACCOUNT_1=ci ACCOUNTS_DISK_GB=1\n"...), 0o600))
	old, _, err := c.AddAccount(t.Context(), "ci", map[string]string{"streams": "3"})
	must(t, err)
	added, _, err := c.AddAccount(t.Context(), "shop", nil)
	must(t, err)
	if old.Limits.Memory != 32<<20 || added.Limits.Memory != 128<<20 || c.inventory.AccountsMemoryMB != 160 {
		t.Errorf("%s, %s, and %d MB for both", old.Row(), added.Row(), c.inventory.AccountsMemoryMB)
	}
}

// A stopped cluster does not start without an account whose streams are in a store.
func TestUpKeepsAccountsWithStreams(t *testing.T) {
	c := configuredCluster(t)
	must(t, os.MkdirAll(filepath.Join(c.storeDir("n2"), "jetstream", "APP_shop", "streams", "ORDERS"), 0o700))
	if err := c.applyOptions(t.Context(), UpOptions{}); err == nil || !strings.Contains(err.Error(), "shop/ORDERS") {
		t.Errorf("without the account: %v", err)
	}
	_, _, err := c.AddAccount(t.Context(), "shop", nil)
	must(t, err)
	must(t, c.applyOptions(t.Context(), UpOptions{}))
}
