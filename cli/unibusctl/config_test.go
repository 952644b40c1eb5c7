package main

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// configFixture is a directory with the keys, certificates and inventory of a cluster.
type configFixture struct {
	t   *testing.T
	dir string
}

const threeNodeInventory = `UNIBUS_CLUSTER=unibus
ROUTE_NETWORK=private
NODE_1="n1 public=bus1.acme.test private=10.0.0.1 also=bus1.lan"
NODE_2="n2 public=198.18.0.2 private=10.0.0.2"
NODE_3="n3 public=198.18.0.3 private=10.0.0.3 nats=4251"
`

func newConfigFixture(t *testing.T) *configFixture {
	t.Helper()
	l := &configFixture{t: t, dir: t.TempDir()}
	l.write("nodes.env", threeNodeInventory)
	l.mustRun(0, "config", "init", "--dir", l.path("secrets"))
	l.mustRun(0, "pki", "init", "--dir", l.path("pki"))
	l.mustRun(0, "pki", "issue", "--dir", l.path("pki"), "--inventory", l.path("nodes.env"))
	return l
}

func (f *configFixture) path(name string) string {
	return filepath.Join(f.dir, filepath.FromSlash(name))
}

func (f *configFixture) read(name string) string {
	f.t.Helper()
	b, err := os.ReadFile(f.path(name))
	if err != nil {
		f.t.Fatal(err)
	}
	return string(b)
}

func (f *configFixture) write(name, text string) {
	f.t.Helper()
	if err := os.WriteFile(f.path(name), []byte(text), 0o600); err != nil {
		f.t.Fatal(err)
	}
}

func (f *configFixture) mustRun(code int, args ...string) string {
	f.t.Helper()
	var stdout, stderr bytes.Buffer
	a := &cmdutil.App{
		In: strings.NewReader(""), Out: term.NewScreen(&stdout), Err: term.NewScreen(&stderr),
		Env: func(string) string { return "" }, Clock: time.Now, Rand: rand.Reader,
	}
	if got := runCommandLine(f.t.Context(), a, args); got != code {
		f.t.Fatalf("unibusctl %s: exit %d, want %d\n%s%s", strings.Join(args, " "), got, code, &stdout, &stderr)
	}
	return stdout.String() + stderr.String()
}

// render renders the configuration of a node into the directory of its name. The paths
// in it are below /etc/unibus unless extra changes that.
func (f *configFixture) render(code int, node string, extra ...string) string {
	f.t.Helper()
	args := []string{
		"config", "render", "--inventory", f.path("nodes.env"), "--secrets", f.path("secrets"), "--pki",
		f.path("pki"), "--node", node, "--out", f.path(node),
	}
	if !slices.Contains(extra, "--etc") {
		extra = append(extra, "--etc", "/etc/unibus")
	}
	return f.mustRun(code, append(args, extra...)...)
}

// readTree maps each file below dir to its mode and content.
func (f *configFixture) readTree(dir string) map[string]string {
	f.t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(f.path(dir), func(p string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		name, err := filepath.Rel(f.path(dir), p)
		if err != nil {
			return err
		}
		b, err := os.ReadFile(p)
		out[filepath.ToSlash(name)] = info.Mode().String() + "\n" + string(b)
		return err
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return out
}

func TestRenderIsRepeatable(t *testing.T) {
	l := newConfigFixture(t)
	l.render(0, "n1")
	first := l.readTree("n1")
	if output := l.render(0, "n1"); !strings.Contains(output, "nothing changed") {
		t.Errorf("the second run said %q", output)
	}
	second := l.readTree("n1")
	if len(first) != len(second) {
		t.Errorf("%d files, then %d", len(first), len(second))
	}
	for name, content := range first {
		if second[name] != content {
			t.Errorf("%s differs between two runs", name)
		}
	}
	for _, name := range []string{
		"creds/issuer.nk", "creds/xkey.nk", "creds/authcallout-auth.nk", "creds/authcallout-ctrl.nk", "creds/authcallout-bus.nk",
		"creds/membership-ctrl.nk", "creds/membership-bus.nk", "tls/server.key", "tls/route.key", "tls/api.key", "nats/conf.d/secrets.conf",
	} {
		if !strings.HasPrefix(first[name], "-rw-------\n") {
			t.Errorf("%s is missing or has mode %.10s", name, first[name])
		}
	}
	for name := range first {
		if strings.Contains(name, "ops") || strings.Contains(name, "sys.nk") || strings.HasSuffix(name, "-ca.key") {
			t.Errorf("%s does not belong on a node", name)
		}
	}
}

// The configurations of two nodes differ only in node.conf, in secrets.conf (the other
// nodes), in the node's name in the mappings, and in their own keys and paths.
func TestRenderedNodesShareTheirConfiguration(t *testing.T) {
	l := newConfigFixture(t)
	trees := map[string]map[string]string{}
	for _, node := range []string{"n1", "n2", "n3"} {
		l.render(0, node)
		trees[node] = l.readTree(node)
		const accounts = "nats/conf.d/accounts.conf"
		_, conf, _ := strings.Cut(trees[node][accounts], "# Who may do") // without the checksum
		for _, m := range nodeconf.Mappings(node) {
			conf = strings.Replace(conf, m.To, "", 1)
		}
		trees[node][accounts] = conf
	}
	for name, content := range trees["n1"] {
		shared := (strings.HasPrefix(name,
			"nats/") && name != nodeconf.NodeConf && name != nodeconf.SecretsConf) || strings.HasPrefix(name, "creds/")
		if same := trees["n2"][name] == content && trees["n3"][name] == content; shared && !same {
			t.Errorf("%s differs between the nodes", name)
		}
		if !strings.HasPrefix(name, "tls/") && strings.Contains(content, l.dir) {
			t.Errorf("%s names a path of this machine", name)
		}
	}
	secrets := trees["n1"][nodeconf.SecretsConf]
	for _, peer := range []string{"@10.0.0.2:6250\"", "@10.0.0.3:6250\""} {
		if !strings.Contains(secrets, peer) {
			t.Errorf("n1 has no route to %s", peer)
		}
	}
	if strings.Contains(secrets, "10.0.0.1") {
		t.Error("n1 has a route to itself")
	}
	for name, want := range map[string]string{
		nodeconf.NodeConf: "listen: \"0.0.0.0:4250\"",
		"membership.env":  ",bus1.lan:8470,",
		"node.env":        "UNIBUS_NATS_URL=tls://bus1.acme.test:4250,tls://198.18.0.2:4250,tls://198.18.0.3:4251\n",
	} {
		if !strings.Contains(trees["n1"][name], want) {
			t.Errorf("%s lacks %q", name, want)
		}
	}
}

func TestRenderPreservesLocalConf(t *testing.T) {
	l := newConfigFixture(t)
	l.render(0, "n1")
	l.write("n1/"+nodeconf.LocalConf, "max_connections: 7\n")
	accounts := l.read("n1/nats/conf.d/accounts.conf")
	l.write("n1/nats/conf.d/accounts.conf", accounts+"# mine\n")
	if edited, rendered := nodeconf.Edited([]byte(accounts + "# mine\n")); !edited || !rendered {
		t.Errorf("an edited file passes: edited %t, rendered %t", edited, rendered)
	}
	if err := os.Chmod(l.path("n1/creds/issuer.nk"), 0o604); err != nil {
		t.Fatal(err)
	}

	dry := l.render(0, "n1", "--dry-run")
	for _, want := range []string{"would write", "accounts.conf", "issuer.nk"} {
		if !strings.Contains(dry, want) {
			t.Errorf("the dry run did not name %s:\n%s", want, dry)
		}
	}
	if !strings.HasSuffix(l.read("n1/nats/conf.d/accounts.conf"), "# mine\n") {
		t.Error("the dry run wrote")
	}
	output := l.render(0, "n1")
	if strings.Count(output, "wrote ") != 2 || strings.Contains(output, "local.conf") {
		t.Errorf("the render said:\n%s", output)
	}
	if got := l.read("n1/nats/conf.d/accounts.conf"); got != accounts {
		t.Error("the edit of a generated file stayed")
	}
	if edited, rendered := nodeconf.Edited([]byte(accounts)); edited || !rendered {
		t.Errorf("an untouched file fails: edited %t, rendered %t", edited, rendered)
	}
	if got := l.read("n1/" + nodeconf.LocalConf); got != "max_connections: 7\n" {
		t.Errorf("local.conf is now %q", got)
	}
	if info, err := os.Stat(l.path("n1/creds/issuer.nk")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the opened secret: %v, %v", info.Mode(), err)
	}
}

// The settings in nats.conf beside the inventory reach every node. Each node checks
// them, and no command overwrites the file.
func TestCommonConfReachesAllNodes(t *testing.T) {
	l := newConfigFixture(t)
	l.render(0, "n1")
	const mine = "max_connections: 7\nwrite_deadline: 1m\n"
	l.write(nodeconf.CommonFile, mine)
	if output := l.render(0, "n1"); strings.Count(output, "wrote ") != 2 || !strings.Contains(output,
		"common.conf") || !strings.Contains(output, "node.conf") {
		t.Errorf("the render said:\n%s", output)
	}
	l.render(0, "n2")
	for _, node := range []string{"n1", "n2"} {
		if got := l.read(node + "/nats/conf.d/common.conf"); !strings.HasSuffix(got, mine) {
			t.Errorf("%s has %s", node, got)
		}
	}
	if output := l.mustRun(2, "config", "check", "--dir", l.path("n2")); !strings.Contains(output,
		"common.conf:") || !strings.Contains(output, `quote it: write_deadline: "1m"`) {
		t.Errorf("the check said:\n%s", output)
	}
	if l.read(nodeconf.CommonFile) != mine {
		t.Error("the operator's file was written")
	}
}

func TestRenderRejectsInvalidInput(t *testing.T) {
	for name, c := range map[string]struct {
		breaks func(l *configFixture)
		node   string
		extra  []string
		want   []string
	}{
		"unknown node":    {node: "n9", want: []string{`"n9"`, "n1, n2, n3"}},
		"no secrets":      {breaks: func(l *configFixture) { l.remove("secrets") }, want: []string{"is missing", "cluster init", "recovery use"}},
		"a lost seed":     {breaks: func(l *configFixture) { l.remove("secrets/xkey.nk") }, want: []string{"xkey.nk is missing"}},
		"swapped seeds":   {breaks: func(l *configFixture) { l.write("secrets/issuer.nk", l.read("secrets/ops.nk")) }, want: []string{"issuer.nk", "SA..."}},
		"a weak password": {breaks: func(l *configFixture) { l.write("secrets/route.pass", "geheim\n") }, want: []string{"route.pass", "32"}},
		"an open seed":    {breaks: func(l *configFixture) { l.chmod("secrets/issuer.nk", 0o644) }, want: []string{"issuer.nk", "0644"}},
		"no authority":    {breaks: func(l *configFixture) { l.remove("pki/client-ca.crt") }, want: []string{"client-ca.crt is missing", "cluster init", "recovery use"}},
		"no certificate":  {breaks: func(l *configFixture) { l.remove("pki/n1/route.crt") }, want: []string{"route.crt", "pki issue"}},
		"two nodes": {breaks: func(l *configFixture) {
			l.write("nodes.env", threeNodeInventory[:strings.Index(threeNodeInventory, "NODE_3")])
		}, want: []string{"lists 2 nodes"}},
		"a path to quote":    {extra: []string{"--etc", "/etc/uni bus"}, want: []string{"/etc/uni bus", "' '"}},
		"a path that breaks": {extra: []string{"--state", `/var/"; no_auth_user: x #`}, want: []string{"cannot be quoted"}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newConfigFixture(t)
			if c.breaks != nil {
				c.breaks(l)
			}
			node := "n1"
			if c.node != "" {
				node = c.node
			}
			output := l.render(1, node, c.extra...)
			for _, want := range c.want {
				if !strings.Contains(output, want) {
					t.Errorf("%q is missing in:\n%s", want, output)
				}
			}
			if _, err := os.Stat(l.path(node)); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("a refused render left something behind: %v", err)
			}
		})
	}
}

func (f *configFixture) remove(name string) {
	f.t.Helper()
	if err := os.RemoveAll(f.path(name)); err != nil {
		f.t.Fatal(err)
	}
}

func (f *configFixture) chmod(name string, mode fs.FileMode) {
	f.t.Helper()
	if err := os.Chmod(f.path(name), mode); err != nil {
		f.t.Fatal(err)
	}
}

func TestInitNeverLosesKeys(t *testing.T) {
	l := &configFixture{t: t, dir: t.TempDir()}
	output := l.mustRun(0, "config", "init", "--dir", l.path("secrets"))
	before := l.readTree("secrets")
	for name, content := range before {
		mode, secret, _ := strings.Cut(content, "\n")
		if mode != "-rw-------" {
			t.Errorf("%s has mode %s", name, mode)
		}
		if strings.Contains(output, strings.TrimSpace(secret)) {
			t.Errorf("%s was printed", name)
		}
	}
	l.mustRun(1, "config", "init", "--dir", l.path("secrets"))
	// If only one key is left, init refuses to add new ones to it.
	for name := range before {
		if name != "ops.nk" {
			l.remove("secrets/" + name)
		}
	}
	if output := l.mustRun(1, "config", "init", "--dir", l.path("secrets")); !strings.Contains(output, "ops.nk") {
		t.Errorf("the refusal does not name the file:\n%s", output)
	}
	if after := l.readTree("secrets"); len(after) != 1 || after["ops.nk"] != before["ops.nk"] {
		t.Errorf("a refused init changed something: %d files", len(after))
	}
	l.mustRun(0, "config", "init", "--dir", l.path("secrets"), "--force")
	if after := l.readTree("secrets"); len(after) != len(before)+1 || after["ops.nk"] == before["ops.nk"] {
		t.Error("--force did not replace all keys, and keep the former one")
	}
	l.mustRun(0, "config", "init", "--dir", l.path("more/secrets"))
	l.chmod("more/secrets", 0o755)
	if output := l.mustRun(1, "config", "init", "--dir", l.path("more/secrets"), "--force"); !strings.Contains(output, "open to others") {
		t.Errorf("an open directory was taken:\n%s", output)
	}
}
