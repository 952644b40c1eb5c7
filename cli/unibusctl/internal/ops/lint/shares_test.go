package lint

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

const (
	twoAccounts = "ACCOUNT_1=shop ACCOUNT_2=stats ACCOUNTS_DISK_GB=3\n"
	shareRows   = `SHARE_1="from=shop to=stats subjects=todo.> as=shop.todo.>"
SHARE_2="from=shop to=stats service=prices.*"
SHARE_3="from=shop to=stats consumer=ORDERS/to-stats"
`
)

func hasCritical(findings diag.Findings, text string) bool {
	for _, f := range findings {
		if f.Severity == diag.Critical && strings.Contains(f.Problem, text) {
			return true
		}
	}
	return false
}

// Rendered shares have no findings, and each change of a share by hand is critical, also on a node,
// which has no inventory.
func TestSharesAreOnlyAsRendered(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+twoAccounts+shareRows, 0o644)
	node := base.render(t)
	if got := formatFindings(node.check(true)); got != "" {
		t.Fatalf("the rendered shares have findings:\n%s", got)
	}
	const (
		export   = `{ service: "prices.*", accounts: [APP_stats] }`
		imported = `{ service: { account: APP_shop, subject: "prices.*" } }`
	)
	for _, c := range []struct{ file, old, replacement, want string }{
		{accountsConf, export, `{ service: "prices.*" }`, "APP_shop has exports"},
		{accountsConf, export, `{ service: ">", accounts: [APP_stats] }`, "APP_shop has exports"},
		{accountsConf, export, `{ service: "prices.*", accounts: [APP_stats, BUS] }`, "APP_shop has exports"},
		{accountsConf, export, `{ service: "prices.*", accounts: [APP_stats], allow_trace: true }`, "APP_shop has exports"},
		{accountsConf, export, `{ service: "prices.*", accounts: [APP_stats], latency: "slow" }`, "APP_shop has exports"},
		{accountsConf, export, export + `, { service: "$JS.API.CONSUMER.CREATE.ORDERS", accounts: [APP_stats] }`, "APP_shop has exports"},
		{accountsConf, imported, `{ service: { account: APP_shop, subject: "prices.*" }, share: true }`, "APP_stats has imports"},
		{accountsConf, `to: "shop.todo.>"`, `to: "$KV.prices.>"`, "APP_stats has imports"},
		{accountsConf, `to: "shop.todo.>"`, `to: "shop.todo.>", allow_trace: true`, "APP_stats has imports"},
		{accountsConf, imported, "", "APP_stats lacks imports"},
		{nodeconf.ListsConf, "service=prices%2E%2A", "service=prices%2E%3E", "unibus_shares is not as unibus has rendered it"},
		{nodeconf.ListsConf, "unibus_shares:", "hidden:", "APP_shop has exports"},
		{nodeconf.ListsConf, "unibus_shares:", `"a.>": "b.>"` + "\nunibus_shares:", "AUTH has mappings"},
	} {
		path := filepath.Join(node.dir, c.file)
		rendered := string(must(os.ReadFile(path))(t))
		node.replaceInFile(c.file, c.old, c.replacement)
		if got := node.check(false); !hasCritical(got.findings, c.want) {
			t.Errorf("%s: no critical finding says %q:\n%s", c.replacement, c.want, formatFindings(got))
		}
		writeFile(t, path, rendered, 0o644)
	}
	writeFile(t, base.file("nodes.env"), inventoryText+twoAccounts, 0o644)
	if got := node.check(true); !hasCritical(got.findings, "the shares are") {
		t.Errorf("shares that the inventory lacks:\n%s", formatFindings(got))
	}
}

func TestShareNeedsItsAccountsFirst(t *testing.T) {
	base := newFixture(t)
	render := func(rows string) *fixture {
		writeFile(t, base.file("nodes.env"), inventoryText+rows, 0o644)
		return base.render(t)
	}
	next := render(twoAccounts + shareRows)
	for running, isRefused := range map[string]bool{twoAccounts: false, "ACCOUNT_1=stats ACCOUNTS_DISK_GB=3\n": true} {
		l := &linter{dir: next.dir, now: next.now}
		if l.check(render(running).dir); hasCritical(l.findings, "not every server has the account shop") != isRefused {
			t.Errorf("against %s%s", running, formatFindings(l))
		}
	}
}
