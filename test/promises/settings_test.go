package promises

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The flags, variables and defaults of the services stay, and every variable that any
// program reads.
func TestSettings(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	read := func(r release) facts {
		f := newFacts()
		for _, s := range []string{"unibus-membership", "unibus-authcallout"} {
			f.addServiceHelp(s, run(t, r.bin(t), s, "-h"))
		}
		for _, module := range []string{"bus", "cli", "internal", "services"} {
			f.addVariables(t, filepath.Join(r.tree(t), module))
		}
		return f
	}
	wantPromisesKept(t, "settings", read(baseline), read(today))
}

// addServiceHelp reads what a service prints with -h.
func (f facts) addServiceHelp(name, help string) {
	for _, text := range strings.Split(help, "\n  -")[1:] {
		spelled, usage, _ := strings.Cut(text, "\n")
		f.addFlag(name, "-"+spelled, usage)
	}
}

var settingPattern = regexp.MustCompile(`"(UNIBUS_[A-Z_]+)"`)

// addVariables finds the environment variables in the source of programs.
func (f facts) addVariables(t *testing.T, dir string) {
	t.Helper()
	for _, v := range settingPattern.FindAllStringSubmatch(source(t, dir), -1) {
		f.promise("$%s", v[1])
	}
}

// source returns the Go files below dir as one text, without tests, and without those
// whose path begins with one of except.
func source(t *testing.T, dir string, except ...string) string {
	t.Helper()
	var all strings.Builder
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") ||
			slices.ContainsFunc(except, func(e string) bool { return strings.HasPrefix(path, e) }) {
			return err
		}
		text, err := os.ReadFile(filepath.Join(dir, path))
		all.Write(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all.String()
}

// An inventory is stored data, so it makes the same settings on the nodes as it did with any release.
func TestInventory(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	releases := []release{
		cluster.Release6, cluster.Release7, cluster.Release8, cluster.Release9, cluster.Release10, cluster.Release10b,
		cluster.Release11, cluster.Release12, cluster.Release12b,
	}
	now := renderedFacts(t, today.bin(t))
	eachRelease(t, releases, func(t *testing.T, r release) {
		old := renderedFacts(t, r.bin(t))
		requireFacts(t, old)
		for _, problem := range brokenPromises(old, now) {
			t.Errorf("config render: %s", problem)
		}
	})
}

const inventory = `UNIBUS_CLUSTER=ours
ROUTE_NETWORK=private
NATS_PORT=4260 ROUTE_PORT=6260 MONITOR_PORT=8260 API_PORT=8480 MEMBERSHIP_ADMIN_PORT=9471 AUTHCALLOUT_ADMIN_PORT=9481
STORAGE_GB=20
API_AUTHORITIES=bus.corp.net,198.18.0.9:8443
NODE_1="n1 ssh=root@198.18.0.1 public=198.18.0.1 private=10.0.0.1 also=bus1.lan nats=4261 route=6261 monitor=8261 api=8481 membership_admin=9472 authcallout_admin=9482"
NODE_2="n2 ssh=root@198.18.0.2 public=198.18.0.2 private=10.0.0.2"
NODE_3="n3 ssh=root@198.18.0.3 public=198.18.0.3 private=10.0.0.3"
`

// renderedFacts returns all variables with their values, except for keys, and all files that
// unibusctl makes for a node.
func renderedFacts(t *testing.T, bin string) facts {
	t.Helper()
	f, dir := newFacts(), t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	if err := os.WriteFile(in("nodes.env"), []byte(inventory), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, bin, "unibusctl", "config", "init", "--dir", in("secrets"))
	run(t, bin, "unibusctl", "pki", "init", "--dir", in("pki"))
	run(t, bin, "unibusctl", "pki", "issue", "--dir", in("pki"), "--inventory", in("nodes.env"))
	run(t, bin, "unibusctl", "config", "render", "--inventory", in("nodes.env"), "--secrets",
		in("secrets"), "--pki", in("pki"), "--node", "n1", "--out", in("n1"), "--etc", "/etc/unibus")
	err := fs.WalkDir(os.DirFS(in("n1")), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		f.promise("%s", path)
		if !strings.HasSuffix(path, ".env") {
			return nil
		}
		text, err := os.ReadFile(filepath.Join(in("n1"), path))
		for line := range strings.Lines(string(text)) {
			name, value, ok := strings.Cut(strings.TrimSpace(line), "=")
			if !ok || strings.HasPrefix(name, "#") {
				continue
			}
			if name == "UNIBUS_ISSUER" || strings.HasSuffix(name, "_KEYS") {
				value = "a key"
			}
			f.promise("%s: %s=%s", path, name, value)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestHelpIsRead(t *testing.T) {
	const help = "Usage of x:\n  -ca string\n    \tclient CA ($UNIBUS_CA) (default \"/etc/ca.crt\")\n  -check\n    \tcheck and exit\n"
	read := func(help string) facts { f := newFacts(); f.addServiceHelp("x", help); return f }
	for what, c := range map[string]struct{ change, to, want string }{
		"one more":           {"  -check\n", "  -new string\n    \tnew\n  -check\n", ""},
		"a removed flag":     {"-check", "-test", "gone: x -check"},
		"a renamed variable": {"UNIBUS_CA", "UNIBUS_ROOTS", "gone: x -ca can be set by $UNIBUS_CA"},
		"another default":    {"/etc/ca.crt", "/etc/ssl/ca.crt", "gone: x -ca is /etc/ca.crt by default"},
	} {
		got := brokenPromises(read(help), read(strings.Replace(help, c.change, c.to, 1)))
		if first := strings.Join(got[:min(1, len(got))], ""); first != c.want {
			t.Errorf("%s: %q", what, got)
		}
	}
}
