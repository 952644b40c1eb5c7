package inventory

import (
	"fmt"
	"strings"
	"testing"
)

func TestLeavesInTheInventory(t *testing.T) {
	const accounts = `ACCOUNT_1="shop leaves=on" ACCOUNT_2="hq leaves=off" `
	const isValid = "<nil>"
	for lines, want := range map[string]string{
		accounts + `SHARE_1="from=hq to=shop subjects=a"`:   isValid,
		accounts + `SHARE_1="from=hq to=shop service=a"`:    isValid,
		accounts + `SHARE_1="from=hq to=shop consumer=S/c"`: "cannot both allow leaf nodes",
		accounts + `SHARE_1="from=shop to=hq subjects=a"`:   "cannot both allow leaf nodes",
		accounts + `SHARE_1="from=shop to=hq service=a"`:    "cannot both allow leaf nodes",
		accounts + `SHARE_1="from=shop to=hq consumer=S/c"`: "cannot both allow leaf nodes",

		`ACCOUNT_1="shop leaves=yes"`:             "must be on or off",
		`API_PORT=7422`:                           isValid,
		accounts + `API_PORT=7422`:                "port 7422",
		accounts + `API_PORT=7422 LEAF_PORT=7000`: isValid,
		`NATS_PORT=65000`:                         isValid,
		accounts + `NATS_PORT=65000`:              "set LEAF_PORT",
	} {
		if _, err := readWithAccounts(t, lines); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %s", lines, err, want)
		}
	}
}
