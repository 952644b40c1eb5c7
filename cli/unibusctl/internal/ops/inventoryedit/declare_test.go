package inventoryedit

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/account/applimit"
)

// An account belongs to the first installation that is imported into it. Another one must merge it on purpose.
func TestImportKeepsInstallationsApart(t *testing.T) {
	path := filepath.Join(t.TempDir(), inventory.FileName)
	const text = "UNIBUS_CLUSTER=c ROUTE_NETWORK=public\nNODE_1='n1 ssh=root@n1.invalid public=n1.invalid'\nACCOUNT_1=shop\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	for i, step := range []struct {
		installation string
		isRejected   bool
	}{{"site", false}, {"site", false}, {"payroll", true}, {"", false}, {"payroll", true}} {
		rows := inventory.AccountRows{Accounts: []inventory.Account{{Name: "shop", Limits: applimit.Defaults(), Installation: step.installation}}}
		draft, err := Edit(&term.Console{Quiet: true}, nil, path, func(d *Draft) error { return d.Import(rows) })
		if err == nil {
			err = draft.File.Save()
		}
		if isRejected := bus.CodeOf(err) == bus.Conflict; isRejected != step.isRejected || (err != nil && !isRejected) {
			t.Errorf("import %d, of installation %q: %v", i+1, step.installation, err)
		}
	}
}
