package inventory

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
)

func readWithAccounts(t *testing.T, lines string) (*Inventory, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "nodes.env")
	text := lines + "\nUNIBUS_CLUSTER=unibus ROUTE_NETWORK=public NODE_1='n1 public=198.18.0.1'\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return Read(path)
}

// Accounts are sorted by name, get defaults, and can be written back as rows.
func TestInventoryDeclaresAccounts(t *testing.T) {
	inv, err := readWithAccounts(t, `ACCOUNT_1="shop disk=2560MiB memory=96MB streams=3 consumers=4 connections=5"
ACCOUNT_7=ci-2 ACCOUNTS_DISK_GB=4`)
	if err != nil {
		t.Fatal(err)
	}
	want := []Account{
		{"ci-2", bus.AppAccountLimits{Disk: 1 << 30, Memory: 32 << 20, Streams: 20, Consumers: 250, Connections: 500}, false, "", 2, false},
		{"shop", bus.AppAccountLimits{Disk: 2560 << 20, Memory: 96 << 20, Streams: 3, Consumers: 4, Connections: 5}, false, "", 1, false},
	}
	if !slices.Equal(inv.Accounts, want) {
		t.Fatalf("got %+v", inv.Accounts)
	}
	for _, a := range want {
		if again, err := parseAccount(a.Row()); err != nil || again.Limits != a.Limits {
			t.Errorf("%s is read as %+v, %v", a.Row(), again, err)
		}
	}
}

// An inventory that has set aside just enough for the defaults of level 9 stays valid.
func TestInventoryWithoutSpareSpaceStaysValid(t *testing.T) {
	if _, err := readWithAccounts(t, "ACCOUNT_1=a ACCOUNT_2=b ACCOUNT_3=c ACCOUNT_4=d ACCOUNTS_DISK_GB=4"); err != nil {
		t.Error(err)
	}
}

// A second account like the manual's example needs no other line.
func TestInventoryComputesSums(t *testing.T) {
	inv, err := readWithAccounts(t, "ACCOUNT_1='shop disk=3GB memory=128MB' ACCOUNT_2='chat disk=100MB'")
	if err != nil || inv.AccountsDiskGB != 4 || inv.AccountsMemoryMB != 160 {
		t.Errorf("%+v, %v", inv, err)
	}
}

// No mistake in a row gives an account without a limit, or more than the nodes have set aside.
func TestInventoryRefusesWrongAccounts(t *testing.T) {
	for lines, want := range map[string]string{
		`ACCOUNT_1=""`:                                       ":1: the row is empty",
		`ACCOUNT_1=SYS`:                                      "account name",
		`ACCOUNT_1="shop{"`:                                  "account name",
		`ACCOUNT_1="shop 3GB"`:                               "expected key=value",
		`ACCOUNT_1="shop disk=3"`:                            "disk must be a size such as",
		`ACCOUNT_1="shop disk=-1GB"`:                         "disk must be a size such as",
		`ACCOUNT_1="shop memory=0MB"`:                        "memory must be from 1MB",
		`ACCOUNT_1="shop disk=9999999GB"`:                    "disk must be from 1MB",
		`ACCOUNT_1="shop streams=0"`:                         "streams must be a number from 1",
		`ACCOUNT_1="shop connections=-1"`:                    "connections must be a number from 1",
		`ACCOUNT_1="shop streams=1 streams=2"`:               "streams is given twice",
		`ACCOUNT_1="shop users=1"`:                           `unknown key "users"`,
		"ACCOUNT_1=shop\nACCOUNT_2=shop":                     ":2: account shop is already listed on line 1",
		`ACCOUNT_1=shop ACCOUNTS_DISK_GB=0`:                  "set ACCOUNTS_DISK_GB=1 or more",
		"ACCOUNT_1='a disk=1025MB'\nACCOUNTS_DISK_GB=1":      ":2: the accounts can store up to 2 GB on one node",
		"ACCOUNT_1='a memory=129MB'\nACCOUNTS_MEMORY_MB=128": "set ACCOUNTS_MEMORY_MB=129 or more",
		"ACCOUNT_1=a ACCOUNTS_DISK_GB=1 ACCOUNTS_MEMORY_MB=": "placeholder",
	} {
		if _, err := readWithAccounts(t, lines); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", lines, err, want)
		}
	}
}

// The bounds of a released inventory still hold, so that it and today's can read each other's rows.
func TestSizesOfAccountsKeepTheirValues(t *testing.T) {
	const refused = 0
	for text, want := range map[string]int64{
		"1MB": 1 << 20, "1MiB": 1 << 20, "0000010GB": 10 << 30, "1000000MB": 1_000_000 << 20, "1000000GiB": 1_000_000 << 30,
		"2048KB": 2 << 20, "1500KB": refused, "1000001MB": refused, "1000001GB": refused, "0": refused,
	} {
		var a Account
		if err := a.Set("disk", text); a.Limits.Disk != want || (err != nil) != (want == refused) {
			t.Errorf("%s: %d, %v; want %d", text, a.Limits.Disk, err, want)
		}
	}
}
