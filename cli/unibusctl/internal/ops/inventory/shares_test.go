package inventory

import (
	"fmt"
	"strings"
	"testing"
)

func TestInventoryDeclaresShares(t *testing.T) {
	const accounts = "ACCOUNT_1=shop ACCOUNT_2=stats ACCOUNTS_DISK_GB=2\n"
	inv, err := readWithAccounts(t, `SHARE_1="from=stats to=shop service=todo.*" SHARE_9='from=shop to=stats consumer=ORDERS/a' `+accounts)
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(inv.Shares); got != "[from=shop to=stats consumer=ORDERS/a from=stats to=shop service=todo.*]" {
		t.Errorf("the shares are %s", got)
	}
	for rows, want := range map[string]string{
		`SHARE_1="from=shop to=gone subjects=a"`:                                              ":2: SHARE_1: a share refers to gone, which is not a declared",
		`SHARE_1="from=shop to=stats subjects=>"`:                                             ":2: SHARE_1: \">\" cannot be shared",
		`SHARE="from=shop to=stats subjects=a"`:                                               "SHARE_1",
		"SHARE_1='from=shop to=stats subjects=a.>'\nSHARE_2='from=shop to=stats service=a.b'": ":3: SHARE_2: in account stats",
	} {
		if _, err := readWithAccounts(t, accounts+rows); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", rows, err, want)
		}
	}
}

// An inventory with far too many rows is refused for its limit, and not for the number in a key.
func TestTooManyRowsNameTheLimit(t *testing.T) {
	for row, want := range map[string]string{
		"SHARE_%d='from=shop to=stats subjects=s%[1]d'\n": "a cluster can have at most 100 shares",
		"ACCOUNT_%d=a%[1]d\n":                             "there are 1002 accounts, but the limit is 100",
	} {
		rows := []byte("ACCOUNT_1=shop ACCOUNT_2=stats ACCOUNTS_DISK_GB=2\n")
		for n := range 1000 {
			rows = fmt.Appendf(rows, row, n+3)
		}
		if _, err := readWithAccounts(t, string(rows)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
