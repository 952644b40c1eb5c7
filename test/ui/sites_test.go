package ui

import (
	"path/filepath"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// An account's page shows each remote site, and notices when one goes away.
func TestUISites(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Accounts: []string{"chromium leaves=on", "firefox leaves=on"}})
	f.inBothBrowsers(t, func(t *testing.T, c console, account string) {
		name := "store-" + account
		dir := filepath.Join(t.TempDir(), name)
		f.In(t).MustRun(t, "token", "create", name, "--account", account, "--leaf", "--out", dir, "--yes")
		c.visit("accounts/"+account+"//connections", "never linked")
		c.wantTexts("#sites tbody tr > *", name, "never linked", "–", "unknown", "unknown")
		site := external.StartSite(t, filepath.Join(f.Bin, "nats-server"), dir)
		c.see("linked for")
		c.wantTexts("#sites tbody tr > .n", "0", "0")
		site.Stop()
		c.see("away for")
		c.wantTexts("#sites tbody tr > .n", "unknown", "unknown")
	})
}
