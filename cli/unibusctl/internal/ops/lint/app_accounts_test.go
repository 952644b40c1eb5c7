package lint

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

const shopRows = "ACCOUNT_1='shop disk=7GB memory=128MB connections=5000' ACCOUNTS_DISK_GB=7\n"

// The largest account that the default limits allow has no findings, and each way to endanger the rest has a finding.
func TestAppAccountRules(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+shopRows, 0o644)
	if got := formatFindings(base.render(t).check(true)); got != "" {
		t.Fatalf("the rendered account has findings:\n%s", got)
	}
	const block = "  APP_shop {\n"
	for _, c := range []struct{ file, old, replacement, want string }{
		{accountsConf, block, block + `users: [{ nkey: "` + base.publicKey("ops") + `" }]` + "\n", "APP_shop has users"},
		{accountsConf, block, block + `imports: [{ stream: { account: BUS, subject: "room.>" } }]` + "\n", "APP_shop has imports"},
		{accountsConf, block, block + `exports: [{ stream: ">" }]` + "\n", "APP_shop has exports"},
		{accountsConf, "max_file: 7GB, ", "", "no limit max_file"},
		{accountsConf, "max_mem: 128MB", "max_mem: -1", "no limit max_mem"},
		{accountsConf, "max_streams: 20", "max_streams: 0", "no limit max_streams"},
		{accountsConf, ", max_consumers: 250", "", "no limit max_consumers"},
		{accountsConf, "limits: { max_connections: 20016 }", "", "no limit max_connections"},
		{accountsConf, "max_connections: 20016", "max_connections: 20020", "unibus_accounts is"},
		{accountsConf, "max_connections: 20016", "max_connections: 4999", "unibus_accounts is"},
		{accountsConf, "max_consumers: 250", "max_consumers: 251", "unibus_accounts is"},
		{accountsConf, `to: "sys.app.shop.*"`, `to: "sys.app.other.*"`, "CTRL does not import $SYS.ACCOUNT.APP_shop.*"},
		{accountsConf, `"$SYS.ACCOUNT.WAIT.*", "sys.app.*.*"`, `"$SYS.ACCOUNT.WAIT.*"`, "may not subscribe to sys.app.*.*"},
		{jetstreamConf, "26GB", "25GB", "may fill 72 % of max_file_store"}, // a third of the account's limit would fit
		{jetstreamConf, "256MB", "128MB", "max_memory_store is not above"},
		{jetstreamConf, "max_memory_store: 256MB", "", "remove your own jetstream block"},
		{jetstreamConf, "max_memory_store: 256MB", "key: x", "add the max_memory_store line"},
		{mainConf, "max_connections:   10000", "max_connections: 9999", "write max_connections: 10000"},
	} {
		l := base.render(t)
		l.replaceInFile(c.file, c.old, c.replacement)
		if got := l.check(false); got.findings.Worst() != diag.Critical || !strings.Contains(formatFindings(got), c.want) {
			t.Errorf("no finding says %q:\n%s", c.want, formatFindings(got))
		}
	}
	stale := base.render(t)
	writeFile(t, base.file("nodes.env"), inventoryText, 0o644)
	if got := formatFindings(stale.check(true)); !strings.Contains(got, "nodes.env says") {
		t.Errorf("an account that the inventory lacks:\n%s", got)
	}
}

func TestInventoryAloneRaisesTheLimitOfConnections(t *testing.T) {
	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+strings.Replace(shopRows, "5000", "12000", 1), 0o644)
	l := base.render(t)
	if got := formatFindings(l.check(true)); got != "" {
		t.Fatalf("the rendered account has findings:\n%s", got)
	}
	l.replaceInFile(mainConf, "max_connections:   24000", "max_connections: 23999")
	if got := formatFindings(l.check(true)); !strings.Contains(got, "could lock out the rooms") {
		t.Errorf("with a lower limit of the operator:\n%s", got)
	}
}

// The release of level 9 gave the server the declared limit of connections itself. Such a node still agrees with its inventory.
func TestAccountWithoutBackstopHasNoFindings(t *testing.T) {
	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+shopRows, 0o644)
	l := base.render(t)
	l.replaceInFile(accountsConf, "max_connections: 20016", "max_connections: 5000")
	if got := l.check(true); len(got.findings) != 1 || !strings.Contains(formatFindings(got), "was edited after it was rendered") {
		t.Errorf("findings, apart from the test's own edit:\n%s", formatFindings(got))
	}
}

// Removing an account is a warning, and critical on a node that has its streams.
func TestRemovedAccounts(t *testing.T) {
	base := newFixture(t)
	running, state := filepath.Join(t.TempDir(), "etc"), t.TempDir()
	render := func(rows, dir string) {
		writeFile(t, base.file("nodes.env"), inventoryText+rows, 0o644)
		files := must(nodeconf.Node{
			Inventory: base.inventory(), Name: "n1", Secrets: base.file("secrets"), PKI: pki.Dir(base.file("pki")), Etc: running, State: state,
		}.Files())(t)
		must(remote.Install(files, dir))(t)
	}
	next := filepath.Join(t.TempDir(), "etc")
	render(shopRows, running)
	render("ACCOUNTS_DISK_GB=7\n", next)
	want := func(dir string, severity diag.Severity, text string) {
		t.Helper()
		l := &linter{dir: dir, now: base.now}
		if l.check(running); l.findings.Worst() != severity || !strings.Contains(formatFindings(l), text) {
			t.Errorf("want %s and %q:\n%s", severity, text, formatFindings(l))
		}
	}
	streams := filepath.Join(state, "jetstream", "jetstream", "APP_shop", "streams")
	makeStream := func(name string) {
		if err := os.MkdirAll(filepath.Join(streams, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	makeStream(".DELETED")
	want(next, diag.Warning, "account shop was removed")
	makeStream("ORDERS")
	want(next, diag.Critical, "while it has streams: shop/ORDERS;")
	want(running, diag.OK, "")
}
