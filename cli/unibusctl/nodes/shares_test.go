package nodes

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
		`SHARE_1="from=shop to=gone subjects=a"`:                                              ":2: SHARE_1: a share names gone, which is not a declared",
		`SHARE_1="from=shop to=stats subjects=>"`:                                             ":2: SHARE_1: \">\" cannot be shared",
		`SHARE="from=shop to=stats subjects=a"`:                                               "SHARE_1",
		"SHARE_1='from=shop to=stats subjects=a.>'\nSHARE_2='from=shop to=stats service=a.b'": ":3: SHARE_2: in account stats",
	} {
		if _, err := readWithAccounts(t, accounts+rows); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", rows, err, want)
		}
	}
}
