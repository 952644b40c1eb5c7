package accounts

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/tier"
)

// The commands that test/fleet/replace.sh runs on three machines work on one, need no restart, and leave the rest of the inventory alone.
func TestAccountAndShareCommandsOnOneMachine(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	inventory := func() string {
		text, err := os.ReadFile(filepath.Join(l.dir, "nodes.env"))
		noError(t, err)
		return string(text)
	}
	before := inventory()
	l.run(0, "share list --json", `"shares": []`)
	l.run(1, "account set shop --disk 3GB", "there is no account shop", "unibusctl account add shop")
	l.run(0, "account add shop", "added shop disk=1GB")
	l.run(2, "account set shop", "name a limit")
	l.run(0, "account set shop --disk 900000GB", "account shop disk=900000GB", "the accounts may store")
	rows := "ACCOUNT_1='stats memory=128MB' SHARE_1='from=shop to=stats service=prices.*'"
	l.run(0, "account import "+writeOldFile(t, t.TempDir(), "accounts.env", rows))
	l.run(0, "share add shop stats --subjects events.>")
	l.run(0, "share list", "events.>", "prices.*")
	l.run(1, "account remove stats --yes", "while it has the share")
	l.run(2, "share remove shop stats --subjects events.>", "needs --yes")
	l.run(0, "share remove shop stats --subjects events.> --yes")
	l.run(0, "share remove shop stats --service prices.* --yes")
	l.run(2, "account remove shop", "needs --yes")
	l.run(0, "account remove shop --yes")
	l.run(0, "account remove stats --yes")
	l.run(1, "node replace n3 root@host4", "a cluster on one machine")
	if after := inventory(); after != before {
		t.Errorf("the inventory was\n%s\nand is\n%s", before, after)
	}
}
