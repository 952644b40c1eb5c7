package lint

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// Each export, import and mapping that unibus has not rendered is critical, in any account and in any spelling.
func TestHandMadeSharing(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	base := newFixture(t)
	writeFile(t, base.file("nodes.env"), inventoryText+shopRows, 0o644)
	node := base.render(t)
	t.Setenv("FROM_ENV", `[{ stream: "room.>" }]`)
	in := func(account, text string) func(*fixture) {
		return func(l *fixture) {
			l.replaceInFile(accountsConf, "\n  "+account+" {\n", "\n  "+account+" {\n"+text+"\n")
		}
	}
	edit := func(old, replacement string) func(*fixture) {
		return func(l *fixture) { l.replaceInFile(accountsConf, old, replacement) }
	}
	local := func(text string) func(*fixture) {
		return func(l *fixture) { l.appendToFile(nodeconf.LocalConf, text+"\n") }
	}
	const (
		rooms     = `[{ stream: "room.>" }]`
		mapping   = `{ "a.>": "b.>" }`
		notice    = `{ stream: "notice.*.revoked", accounts: [WAIT] }`
		busImport = `{ stream: { account: BUS, subject: "notice.*.revoked" } }`
	)
	for _, c := range []struct {
		name   string
		inject func(*fixture)
		want   string
	}{
		{"a further export of BUS", edit(notice, notice+`, { stream: "room.>", accounts: [WAIT] }`), "BUS has exports"},
		{"an export to everybody", edit(notice, `{ stream: "notice.*.revoked" }`), "BUS has exports"},
		{"an export to a further account", edit(notice, `{ stream: "notice.*.revoked", accounts: [WAIT, APP_shop] }`), "BUS has exports"},
		{"an export with a second list", edit(notice, `{ stream: "notice.*.revoked", accounts: [WAIT], ACCOUNTS: [] }`), "BUS has exports"},
		{"a further import of WAIT", edit(busImport, busImport+`, { stream: { account: BUS, subject: "room.>" } }`), "WAIT has imports"},
		{"the deletes of streams for an account", edit(`DELETE.*", accounts: [CTRL]`, `DELETE.*", accounts: [CTRL, APP_shop]`), "SYS has exports"},
		{"all JetStream calls for CTRL", edit(`{ stream: "$JS.API.STREAM.PURGE.*"`, `{ stream: "$JS.API.>"`), "SYS has exports"},
		{"the purges of streams as records", edit(`to: "unibus.ask.stream-purge.*"`, `to: "$KV.UNIBUS_users.*"`), "CTRL has imports"},
		{"an import to another subject", edit(`to: "sys.connz"`, `to: "other"`), "CTRL has imports"},
		{"the import of another account", in("APP_shop", "imports: ["+busImport+"]"), "APP_shop has imports"},
		{"CTRL exports its records", in("CTRL", `exports: [{ stream: "$KV.>" }]`), "CTRL has exports"},
		{"BUS imports", in("BUS", `imports: [{ stream: { account: CTRL, subject: "$KV.>" }, prefix: room.ops }]`), "BUS has imports"},
		{"AUTH exports the logins", in("AUTH", `exports: [{ stream: "$SYS.REQ.USER.AUTH" }]`), "AUTH has exports"},
		{"a mapping of SYS", in("SYS", "mappings: "+mapping), "SYS has mappings"},
		{"a mapping of CTRL", in("CTRL", `mappings: { "sys.connz": "nowhere" }`), "CTRL has mappings"},
		{"a mapping of WAIT", in("WAIT", "maps: "+mapping), "WAIT has mappings"},
		{"a mapping of an application", in("APP_shop", `mappings: { "a.*": "$JS.API.STREAM.DELETE.$1" }`), "APP_shop has mappings"},
		{"a weighted mapping", in("APP_shop", `maps { a: [{ dest: b, weight: 50 }] }`), "APP_shop has mappings"},
		{"maps beside mappings", in("BUS", "maps: "+mapping), "BUS has mappings"},
		{"a rendered subject in maps", in("BUS", `maps: { "js.*.>": "room.$1.>" }`), "BUS has mappings"},
		{"upper case before the rendered list", in("BUS", "EXPORTS: "+rooms), "BUS has exports"},
		{"a letter that only the server lowers", in("WAIT", `İmports: [{ stream: { account: BUS, subject: "room.>" } }]`), "WAIT has imports"},
		{"a variable", in("CTRL", "MINE: "+rooms+"\nexports: $MINE"), "CTRL has exports"},
		{"an environment variable", in("CTRL", "exports: $FROM_ENV"), "CTRL has exports"},
		{"an account of one's own", edit("\n  BUS {", "\n  OTHER { exports: "+rooms+" }\n  BUS {"), "OTHER has exports"},
		{"a second block of accounts", edit("\naccounts {", "\nAccounts { OTHER { exports: "+rooms+" } }\naccounts {"), "OTHER has exports"},
		{"the global account", local("mappings: " + mapping), "$G has mappings"},
		{"the global account, in short", local("MAPS " + mapping), "$G has mappings"},
		{"an included file", func(l *fixture) {
			writeFile(l.t, filepath.Join(l.dir, "nats/conf.d/mine.conf"), "exports: "+rooms+"\n", 0o644)
			in("CTRL", `include "mine.conf"`)(l)
		}, "mine.conf:1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := *node
			l.t = t
			for _, name := range []string{accountsConf, nodeconf.LocalConf} { // cheaper than a new node for each case
				path := filepath.Join(l.dir, name)
				rendered := string(must(os.ReadFile(path))(t))
				t.Cleanup(func() { writeFile(t, path, rendered, 0o644) })
			}
			c.inject(&l)
			if got := l.check(true); !hasUnrendered(got.findings, c.want) {
				t.Errorf("no critical finding says %q:\n%s", c.want, formatFindings(got))
			}
			if l.review("").Rejection == nil {
				t.Error("a local cluster would start with it")
			}
		})
	}
	if got := formatFindings(node.check(true)); got != "" {
		t.Errorf("the rendered node has findings:\n%s", got)
	}
}

func hasUnrendered(findings diag.Findings, text string) bool {
	for _, f := range findings {
		isUnrendered := f.Severity == diag.Critical && strings.Contains(f.Problem, "has not rendered")
		if isUnrendered && f.File != "" && strings.Contains(f.String(), text) {
			return true
		}
	}
	return false
}

// The server reads each spelling of users and accounts, and not only the last one.
func TestUsersInAnotherSpelling(t *testing.T) {
	base := newFixture(t)
	for old, replacement := range map[string]string{
		"\n  SYS {\n":  "\n  SYS {\nUSERS: [{ user: root, password: toor }]\n",
		"\naccounts {": "\nAccounts { OTHER { users: [{ user: root, password: toor }] } }\naccounts {",
	} {
		l := base.render(t)
		l.replaceInFile(accountsConf, old, replacement)
		if got := formatFindings(l.check(true)); !strings.Contains(got, "has no valid nkey") {
			t.Errorf("%q:\n%s", replacement, got)
		}
	}
}

// A node keeps the configuration of its release until the operator renders it again. testdata has the exports, imports and
// mappings that each release has rendered for n1.
func TestSharingOfReleases(t *testing.T) {
	for _, name := range []string{"level5", "level6-and-7", "level8", "level9"} {
		dir := t.TempDir()
		path := filepath.Join(dir, mainConf)
		if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		writeFile(t, path, string(must(os.ReadFile(filepath.Join("testdata", name+".conf")))(t)), 0o600)
		l := &linter{dir: dir}
		if !l.loadConfig() || len(accountRulesIn(l.conf.root)) < 8 {
			t.Fatalf("%s lacks its shares:\n%s", name, formatFindings(l))
		}
		if l.checkSharing(); len(l.findings) > 0 {
			t.Errorf("%s:\n%s", name, formatFindings(l))
		}
	}
}
