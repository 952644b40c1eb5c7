package lint

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// fixture is a rendered node, its inventory, and a clock.
type fixture struct {
	t    *testing.T
	root string
	dir  string // the node's etc
	now  time.Time
}

const inventoryText = `UNIBUS_CLUSTER=unibus
ROUTE_NETWORK=private
NODE_1="n1 public=198.18.0.1 private=10.0.0.1"
NODE_2="n2 public=198.18.0.2 private=10.0.0.2"
NODE_3="n3 public=198.18.0.3 private=10.0.0.3"
`

// newFixture makes keys and certificates; render then makes the node's directory.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	l := &fixture{t: t, root: t.TempDir(), now: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)}
	writeFile(t, l.file("nodes.env"), inventoryText, 0o644)
	must(nodeconf.Init(l.file("secrets"), rand.Reader, false))(t)
	dir, m := pki.Dir(l.file("pki")), pki.Issuer{Now: l.now, Rand: rand.Reader}
	if err := dir.Init(m, nil, false); err != nil {
		t.Fatal(err)
	}
	if _, _, err := dir.Issue(m, l.file("nodes.env"), l.inventory().Nodes, false); err != nil {
		t.Fatal(err)
	}
	return l
}

// render returns a lab with a new node without faults, made from the same keys.
func (f *fixture) render(t *testing.T) *fixture {
	t.Helper()
	n := &fixture{t: t, root: f.root, dir: filepath.Join(t.TempDir(), "etc"), now: f.now}
	files := must(nodeconf.Node{
		Inventory: f.inventory(), Name: "n1", Secrets: n.file("secrets"), PKI: pki.Dir(n.file("pki")), Etc: remote.EtcDir, State: remote.State,
	}.Files())(t)
	must(remote.Install(files, n.dir))(t)
	return n
}

func (f *fixture) file(name string) string { return filepath.Join(f.root, name) }

func (f *fixture) inventory() *inventory.Inventory {
	f.t.Helper()
	return must(inventory.Read(f.file("nodes.env")))(f.t)
}

// check runs all checks that do not need nats-server.
func (f *fixture) check(withInventory bool) *linter {
	f.t.Helper()
	lint := &linter{dir: f.dir, now: f.now}
	if withInventory {
		lint.inventory = f.inventory()
	}
	lint.check("")
	return lint
}

// replaceInFile replaces old, which must occur once in the file.
func (f *fixture) replaceInFile(name, old, replacement string) {
	f.t.Helper()
	path := filepath.Join(f.dir, name)
	text := string(must(os.ReadFile(path))(f.t))
	if n := strings.Count(text, old); n != 1 {
		f.t.Fatalf("%q stands %d times in %s:\n%s", old, n, name, text)
	}
	writeFile(f.t, path, strings.Replace(text, old, replacement, 1), must(os.Stat(path))(f.t).Mode().Perm())
}

func (f *fixture) appendToFile(name, text string) {
	f.t.Helper()
	path := filepath.Join(f.dir, name)
	writeFile(f.t, path, string(must(os.ReadFile(path))(f.t))+text, must(os.Stat(path))(f.t).Mode().Perm())
}

func (f *fixture) copyFile(from, to string) {
	f.t.Helper()
	to = filepath.Join(f.dir, to)
	writeFile(f.t, to, string(must(os.ReadFile(from))(f.t)), must(os.Stat(to))(f.t).Mode().Perm())
}

func writeFile(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
}

func formatFindings(l *linter) string {
	var b strings.Builder
	for _, f := range l.findings {
		b.WriteString(f.String() + "\n")
	}
	return b.String()
}

func TestRenderedNodeHasNoFindings(t *testing.T) {
	l := newFixture(t)
	for _, withInventory := range []bool{false, true} {
		if got := l.render(t).check(withInventory); len(got.findings) > 0 {
			t.Errorf("inventory %t: the rendered node has findings:\n%s", withInventory, formatFindings(got))
		}
	}
}

// An operator may add feature flags beside those of unibus. The configuration of an earlier release has only one, or none.
func TestHarmlessFeatureFlags(t *testing.T) {
	base := newFixture(t)
	added := base.render(t)
	added.appendToFile(nodeconf.LocalConf, "feature_flags { js_api_reply_v2: true, js_ack_fc_v2: false, js_snapshot_sources: true }\n")
	if got := formatFindings(added.check(true)); got != "" {
		t.Errorf("another flag beside the pin:\n%s", got)
	}
	earlier := base.render(t)
	earlier.replaceInFile(mainConf, "feature_flags {\n  js_ack_fc_v2: false\n  js_snapshot_sources: true\n}\n", "")
	if got := earlier.review("").Warnings; len(got) > 0 {
		t.Errorf("no pin: %v", got)
	}
	previous := base.render(t)
	previous.replaceInFile(mainConf, "  js_snapshot_sources: true\n", "")
	if got := previous.review("").Warnings; len(got) > 0 {
		t.Errorf("only the pin: %v", got)
	}
}

const (
	accountsConf  = "nats/conf.d/accounts.conf"
	clusterConf   = "nats/conf.d/cluster.conf"
	jetstreamConf = "nats/conf.d/jetstream.conf"
	tlsConf       = "nats/conf.d/tls.conf"
)

// seedOf and publicKey return keys that a test puts in the wrong place.
func (f *fixture) seedOf(name string) string {
	return strings.TrimSpace(string(must(os.ReadFile(f.file("secrets/" + name + ".nk")))(f.t)))
}

func (f *fixture) publicKey(name string) string {
	f.t.Helper()
	for _, k := range nodeconf.Keys() {
		if k.Name == name {
			return must(k.Public([]byte(f.seedOf(name))))(f.t)
		}
	}
	f.t.Fatalf("there is no key %s", name)
	return ""
}

// faultCase is one fault injected into an otherwise correct node, and the expected finding.
type faultCase struct {
	name         string
	inject       func(l *fixture)
	wantSeverity diag.Severity
	wantFile     string // file of the finding, below the node's directory
	wantText     string // substring of the finding
}

func faultCases() []faultCase {
	edit := func(file, old, replacement string) func(*fixture) {
		return func(l *fixture) { l.replaceInFile(file, old, replacement) }
	}
	add := func(file, text string) func(*fixture) { return func(l *fixture) { l.appendToFile(file, text) } }
	chmod := func(file string, mode os.FileMode) func(*fixture) {
		return func(l *fixture) {
			if err := os.Chmod(filepath.Join(l.dir, file), mode); err != nil {
				l.t.Fatal(err)
			}
		}
	}
	critical, warning := diag.Critical, diag.Warning
	return []faultCase{
		{"server_name missing", edit(nodeconf.NodeConf, "server_name: \"n1\"\n", ""), critical, mainConf, "server_name is missing"},
		{"server_name of no node", edit(nodeconf.NodeConf, `server_name: "n1"`, `server_name: "n9"`), critical, nodeconf.NodeConf, `there is no node "n9"`},
		{"saved with a byte order mark", func(l *fixture) {
			writeFile(l.t, filepath.Join(l.dir, nodeconf.LocalConf), "\uFEFFmax_payload: 2MB\n", 0o644)
		}, critical, nodeconf.LocalConf, "byte order mark"},
		{"saved as UTF-16", func(l *fixture) {
			writeFile(l.t, filepath.Join(l.dir, nodeconf.LocalConf), "\xff\xfem\x00a\x00x\x00:\x001\x00", 0o644)
		}, critical, nodeconf.LocalConf, "encoding of Notepad"},
		{"duration without quotes", add(nodeconf.LocalConf, "write_deadline: 1m\n"), critical, nodeconf.LocalConf, `quote it: write_deadline: "1m"`},
		{"sync_interval as a number", edit(jetstreamConf, "sync_interval: always", "sync_interval: 1m"), critical, jetstreamConf, "sync_interval: 1m is not always"},
		{"route password by variable", func(l *fixture) {
			l.replaceInFile(nodeconf.SecretsConf, "@10.0.0.2", "@10.0.0.2:6250\",\n\"nats-route://unibus-route:$ROUTE_PASSWORD@10.0.0.2")
		}, critical, nodeconf.SecretsConf, "$VARIABLE inside a URL"},
		{"route password in another file", add(nodeconf.LocalConf, `X: ["nats-route://u:p4ss@10.0.0.2:6250"]`+"\n"), critical, nodeconf.LocalConf, "outside of conf.d/secrets.conf"},
		{"monitor on every address", edit(nodeconf.NodeConf, `http: "127.0.0.1:8222"`, `http: "0.0.0.0:8222"`), critical, nodeconf.NodeConf, "without a password"},
		{"monitor by port alone", edit(nodeconf.NodeConf, `http: "127.0.0.1:8222"`, `http_port: 8222`), critical, nodeconf.NodeConf, "without a password"},
		{"monitor over https on every address", add(nodeconf.LocalConf, "https: 8443\n"), critical, nodeconf.LocalConf, "without a password"},
		{"no monitor", edit(nodeconf.NodeConf, `http: "127.0.0.1:8222"`, ""), critical, mainConf, "there is no monitor"},
		{"second ack format", add(nodeconf.LocalConf, "feature_flags { js_ack_fc_v2: true, js_snapshot_sources: true }\n"), critical, nodeconf.LocalConf, "no job could be acknowledged"},
		{"flags without the ack format", add(nodeconf.LocalConf, "feature_flags { js_snapshot_sources: true }\n"), warning, nodeconf.LocalConf, "add js_ack_fc_v2: false"},
		{"flags without the sources", add(nodeconf.LocalConf, "feature_flags { js_ack_fc_v2: false }\n"), warning, nodeconf.LocalConf, "add js_snapshot_sources: true"},
		{"profiler", add(nodeconf.LocalConf, "prof_port: 6060\n"), critical, nodeconf.LocalConf, "profiler"},
		{"placeholder in a setting", edit(clusterConf, `name: "unibus"`, `name: "CHANGE_ME"`), critical, clusterConf, `still the placeholder "CHANGE_ME"`},
		{"placeholder in an environment file", edit("membership.env", "UNIBUS_NODE=n1", "UNIBUS_NODE=<node>"), critical, "membership.env", `UNIBUS_NODE is still the placeholder`},
		{"seed in an environment file", func(l *fixture) { l.appendToFile("membership.env", "KEY="+l.seedOf("ops")+"\n") }, critical, "membership.env", "secret seed"},
		{"route trusts the client CA", edit(nodeconf.NodeConf, "tls/cluster-ca.crt", "tls/client-ca.crt"), critical, nodeconf.NodeConf, "cluster.tls.ca_file is"},
		{"certificate by a relative path", edit(nodeconf.NodeConf, "/etc/unibus/tls/server.crt", "tls/server.crt"), critical, nodeconf.NodeConf, "relative to wherever"},
		{"client CA in place of the cluster CA", func(l *fixture) { l.copyFile(l.file("pki/client-ca.crt"), "tls/cluster-ca.crt") }, critical, "tls/cluster-ca.crt", "must never share one"},
		{"leaf of the other CA", func(l *fixture) {
			l.copyFile(l.file("pki/n1/server.crt"), "tls/route.crt")
			l.copyFile(l.file("pki/n1/server.key"), "tls/route.key")
		}, critical, "tls/route.crt", "signed by the client CA"},
		{"certificate of another node", func(l *fixture) {
			l.copyFile(l.file("pki/n2/server.crt"), "tls/server.crt")
			l.copyFile(l.file("pki/n2/server.key"), "tls/server.key")
		}, critical, "tls/server.crt", "belongs to node n2"},
		{"certificate does not name the node's address", func(l *fixture) {
			writeFile(l.t, l.file("nodes.env"), strings.Replace(inventoryText, "198.18.0.1", "198.18.0.77", 1), 0o644)
			l.t.Cleanup(func() { writeFile(l.t, l.file("nodes.env"), inventoryText, 0o644) })
		}, critical, "tls/server.crt", "does not name 198.18.0.77"},
		{"expired", func(l *fixture) { l.now = l.now.AddDate(3, 0, 0) }, critical, "tls/server.crt", "has expired"},
		{"about to expire", func(l *fixture) {
			cert := must(pki.ReadCert(filepath.Join(l.dir, "tls/server.crt")))(l.t)
			l.now = cert.NotAfter.Add(-20 * day)
		}, warning, "tls/server.crt", "expires in"},
		{"seed others can read", chmod("creds/issuer.nk", 0o644), critical, "creds/issuer.nk", "others can read"},
		{"seed the group can read", chmod("creds/xkey.nk", 0o640), critical, "creds/xkey.nk", "others can read"},
		{"TLS key others can read", chmod("tls/route.key", 0o644), critical, "tls/route.key", "readable by others"},
		{"secrets.conf others can read", chmod(nodeconf.SecretsConf, 0o644), critical, nodeconf.SecretsConf, "others can read"},
		{"configuration others can write", chmod(accountsConf, 0o666), critical, accountsConf, "others can change it"},
		{"seed missing", func(l *fixture) { _ = os.Remove(filepath.Join(l.dir, "creds/issuer.nk")) }, critical, "creds/issuer.nk", "is missing"},
		{"seed of another kind", func(l *fixture) { l.copyFile(l.file("secrets/ops.nk"), "creds/issuer.nk") }, critical, "creds/issuer.nk", "does not hold one account seed"},
		{"seed of another user", func(l *fixture) { l.copyFile(l.file("secrets/ops.nk"), "creds/membership-ctrl.nk") }, critical, accountsConf, "may publish anything"},
		{"service in the wrong account", func(l *fixture) { l.copyFile(l.file("secrets/authcallout-bus.nk"), "creds/membership-ctrl.nk") }, critical, "creds/membership-ctrl.nk", "is not a user of account CTRL"},
		{"break glass on a node", func(l *fixture) { writeFile(l.t, filepath.Join(l.dir, "creds/ops.nk"), l.seedOf("ops"), 0o600) }, critical, "creds/ops.nk", "break-glass key"},
		{"leafnodes", add(nodeconf.LocalConf, "leafnodes { port: 7422 }\n"), critical, nodeconf.LocalConf, "leafnodes is set"},
		{"websocket", add(nodeconf.LocalConf, "websocket { port: 8080, no_tls: true }\n"), critical, nodeconf.LocalConf, "websocket is set"},
		{"mqtt", add(nodeconf.LocalConf, "mqtt { port: 1883 }\n"), critical, nodeconf.LocalConf, "mqtt is set"},
		{"gateway", add(nodeconf.LocalConf, "gateway { name: A, port: 7222 }\n"), critical, nodeconf.LocalConf, "gateway is set"},
		{"no_auth_user", add(nodeconf.LocalConf, "no_auth_user: guest\n"), critical, nodeconf.LocalConf, "no_auth_user is set"},
		{"user past the callout", edit(accountsConf, "  auth_callout {", "  token: s3same\n  auth_callout {"), critical, accountsConf, "authorization.token is set"},
		{"callout replaced by a later block", add(nodeconf.LocalConf, "authorization { timeout: 10 }\n"), critical, nodeconf.LocalConf, "there is no auth_callout"},
		{"issuer is a user key", func(l *fixture) {
			l.replaceInFile(accountsConf, `"`+l.publicKey("issuer")+`"`, `"`+l.publicKey("sys")+`"`)
		}, critical, accountsConf, "auth_callout.issuer is not"},
		{"issuer is the seed", func(l *fixture) {
			l.replaceInFile(accountsConf, `"`+l.publicKey("issuer")+`"`, `"`+l.seedOf("issuer")+`"`)
		}, critical, accountsConf, "holds a secret seed"},
		{"issuer of another cluster", func(l *fixture) {
			l.replaceInFile(accountsConf, `"`+l.publicKey("issuer")+`"`, `"`+must(must(nkeys.CreateAccount(nkeys.AlgEd25519))(l.t).PublicKey())(l.t)+`"`)
		}, critical, accountsConf, "auth_callout.issuer is not the public key of"},
		{"no xkey", func(l *fixture) {
			l.replaceInFile(accountsConf, `xkey:    "`+l.publicKey("xkey")+`"`, "")
		}, critical, accountsConf, "auth_callout.xkey is not"},
		{"callout in another account", edit(accountsConf, "    account: AUTH\n", "    account: BUS\n"), critical, accountsConf, "auth_callout.account is not AUTH"},
		{"fewer auth_users than services", func(l *fixture) {
			l.replaceInFile(accountsConf, `      "`+l.publicKey("sys")+`"`, "")
		}, critical, accountsConf, "lists 7 keys"},
		{"mapping to another node", edit(accountsConf, `"js.$1.n1.>"`, `"js.$1.n2.>"`), critical, accountsConf, "does not map js.*.>"},
		{"mapping missing", edit(accountsConf, `"asked.*.*.>": "ask.$1.$2.>"`, ""), critical, accountsConf, "has no mapping of asked"},
		{
			"further mapping", edit(accountsConf, "# the JetStream API of a user", `"room.a.>": "room.b.>"`),
			critical, accountsConf, "permissions would be checked on another subject",
		},
		{"static user missing in auth_users", func(l *fixture) {
			l.replaceInFile(accountsConf, `      "`+l.publicKey("sys")+`"`, "")
		}, critical, accountsConf, "is not listed in auth_users"},
		{"auth_user of no account", func(l *fixture) {
			l.replaceInFile(accountsConf, `      { nkey: "`+l.publicKey("sys")+`" }`, "")
		}, critical, accountsConf, "which is in no account"},
		{"allowed_accounts too wide", edit(accountsConf, "[BUS, WAIT, AUTH]", "[BUS, WAIT, AUTH, SYS]"), critical, accountsConf, "allowed_accounts is not"},
		{"static user by password", edit(accountsConf, "      { nkey: ", "      { user: root, password: toor }\n      { nkey: "), critical, accountsConf, "no valid nkey"},
		{"permissions emptied", edit(accountsConf, `publish: ["notice.*.>"]`, `publish: []`), critical, accountsConf, "the user authcallout-bus in BUS may publish anything"},
		{"permissions allow all", edit(accountsConf, `publish: ["notice.*.>"]`, `publish: ">"`), critical, accountsConf, "the user authcallout-bus in BUS may publish anything"},
		{"system_account missing", edit(accountsConf, "system_account: SYS\n", ""), critical, mainConf, "system_account is not SYS"},
		{"authorization timeout", edit(accountsConf, "\n  timeout: 25", "\n  timeout: 2"), critical, accountsConf, "authorization.timeout: 2 is shorter"},
		{"tls timeout", edit(tlsConf, "\ntimeout: 10", "\ntimeout: 2"), critical, tlsConf, "tls.timeout: 2 is shorter"},
		{"old TLS", edit(tlsConf, `"1.2"`, `"1.1"`), critical, tlsConf, "below TLS 1.2"},
		{"handshake_first", add(tlsConf, "handshake_first: true\n"), critical, tlsConf, "a default client cannot connect"},
		{"sync_interval", edit(jetstreamConf, "sync_interval: always", "sync_interval: 2s"), critical, jetstreamConf, "sync_interval: 2s is not always"},
		{"strict", edit(jetstreamConf, "strict: true", "strict: false"), critical, jetstreamConf, "strict: false is not true"},
		{"store_dir empty", edit(mainConf, "store_dir: $JETSTREAM_DIR", `store_dir: ""`), critical, mainConf, "store_dir is empty"},
		{"no max_file_store", edit(jetstreamConf, "max_file_store: ", "#"), critical, mainConf, "max_file_store is not set"},
		{"caps fill the store", edit(jetstreamConf, "max_file_store:   16GB", "max_file_store: 15GB"), critical, accountsConf, "of max_file_store on each node"},
		{"account without a cap", edit(accountsConf, "jetstream: { max_file: 27GB, max_mem: 64MB, max_bytes_required: true }", "jetstream: enabled"), critical, accountsConf, "account BUS may fill the whole store"},
		{"pool_size", edit(clusterConf, "pool_size: -1", "pool_size: 3"), critical, clusterConf, "pool_size: 3 is not -1"},
		{"no_advertise", add(clusterConf, "no_advertise: true\n"), critical, clusterConf, "no_advertise is set"},
		{"no client_advertise", edit(nodeconf.NodeConf, "client_advertise: ", "#"), critical, mainConf, "client_advertise is missing"},
		{"another client_advertise", edit(nodeconf.NodeConf, `client_advertise: "`, `client_advertise: "172.17.0.1:4250" #`), critical, nodeconf.NodeConf, "clients would be sent elsewhere"},
		{"another cluster's name", edit(clusterConf, `name: "unibus"`, `name: "other"`), critical, clusterConf, `cluster.name is "other"`},
		{"route to itself instead of a peer", edit(nodeconf.SecretsConf, "@10.0.0.2:6250", "@10.0.0.1:6250"), critical, nodeconf.SecretsConf, "does not name n2"},
		{"two routes to itself", func(l *fixture) {
			l.replaceInFile(nodeconf.SecretsConf, "@10.0.0.2:6250", "@10.0.0.1:6250")
			l.replaceInFile(nodeconf.SecretsConf, "@10.0.0.3:6250", "@127.0.0.1:6250")
		}, critical, nodeconf.SecretsConf, "lists this node itself more than once"},
		{"route missing", edit(nodeconf.SecretsConf, "@10.0.0.2:6250", "@10.0.0.3:6250"), critical, nodeconf.SecretsConf, "does not name n2"},
		{"route to a stranger", edit(nodeconf.SecretsConf, "@10.0.0.2:6250", "@10.0.0.9:6250"), critical, nodeconf.SecretsConf, "which is not a node"},
		{"wrong port", edit(nodeconf.NodeConf, "0.0.0.0:4250", "0.0.0.0:4222"), critical, nodeconf.NodeConf, "says port 4250"},
		{"include missing", func(l *fixture) { _ = os.Remove(filepath.Join(l.dir, nodeconf.LocalConf)) }, critical, mainConf, "does not exist"},
		{"variable missing", edit(nodeconf.NodeConf, "CLUSTER_CA:", "CLUSTERCA:"), critical, mainConf, "nothing defines $CLUSTER_CA"},
		{"brace missing", add(nodeconf.LocalConf, "tls {\n"), critical, nodeconf.LocalConf, "never closed"},
		{"block replaced", add(nodeconf.LocalConf, "jetstream { store_dir: /x, sync_interval: always, strict: true, max_file_store: 16GB }\n"), warning, nodeconf.LocalConf, "replaces the whole one at"},
		{"edited by hand", add(tlsConf, "# mine\n"), warning, tlsConf, "the next render takes that back"},
		{"verbose trace", add(nodeconf.LocalConf, "trace_verbose: true\n"), warning, nodeconf.LocalConf, "what users say"},
		{"JetStream disabled", add(jetstreamConf, "ENABLE: false\n"), critical, jetstreamConf, "this node would hold no data"},
		{"listen on loopback", add(nodeconf.LocalConf, "listen: \"127.0.0.1:4250\"\n"), critical, nodeconf.LocalConf, "no client could reach"},
		{"second monitor", add(nodeconf.LocalConf, "https: \"127.0.0.1:8443\"\n"), critical, nodeconf.LocalConf, "does not start with both"},
		{"OCSP required", add(nodeconf.LocalConf, "ocsp { mode: Always }\n"), critical, nodeconf.LocalConf, "no OCSP responder"},
		{"trace", add(nodeconf.LocalConf, "trace: true\n"), warning, nodeconf.LocalConf, "what users say"},
	}
}

func TestReportsEachInjectedFault(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	base := newFixture(t)
	for _, p := range faultCases() {
		t.Run(p.name, func(t *testing.T) {
			l := base.render(t)
			p.inject(l)
			got := l.check(true)
			if got.findings.Worst() != p.wantSeverity {
				t.Errorf("severity %s, want %s", got.findings.Worst(), p.wantSeverity)
			}
			for _, f := range got.findings {
				if f.File == filepath.Join(l.dir, p.wantFile) && f.Severity == p.wantSeverity &&
					strings.Contains(f.Problem+"; fix: "+f.Fix, p.wantText) {
					if strings.Contains(f.String(), "\n") || f.Fix == "" {
						t.Errorf("not one line with a fix: %q", f)
					}
					return
				}
			}
			t.Errorf("no finding in %s says %q; findings:\n%s", p.wantFile, p.wantText, formatFindings(got))
		})
	}
}

// One mistake gives one finding, even if several rules find it.
func TestReportsFaultOnce(t *testing.T) {
	base := newFixture(t)
	for _, p := range []func(l *fixture){
		func(l *fixture) { l.replaceInFile(nodeconf.NodeConf, "server_name: \"n1\"\n", "") },
		func(l *fixture) { l.replaceInFile(nodeconf.NodeConf, `server_name: "n1"`, `server_name: "n9"`) },
		func(l *fixture) { l.replaceInFile(jetstreamConf, "sync_interval: always", "sync_interval: 1m") },
		func(l *fixture) { l.replaceInFile(clusterConf, `name: "unibus"`, `name: "CHANGE_ME"`) },
		func(l *fixture) {
			l.replaceInFile(accountsConf, `"`+l.publicKey("issuer")+`"`, `"`+l.seedOf("issuer")+`"`)
		},
		func(l *fixture) { l.replaceInFile(nodeconf.NodeConf, `http: "127.0.0.1:8222"`, `http: "0.0.0.0:8222"`) },
		func(l *fixture) { l.replaceInFile(nodeconf.NodeConf, "tls/cluster-ca.crt", "tls/client-ca.crt") },
		func(l *fixture) { l.copyFile(l.file("pki/client-ca.crt"), "tls/cluster-ca.crt") },
	} {
		l := base.render(t)
		p(l)
		if got := l.check(true); len(got.findings) != 1 {
			t.Errorf("findings: %d, want 1\n%s", len(got.findings), formatFindings(got))
		}
	}
}

// Without an inventory, lint compares the certificates with the addresses in the
// configuration.
func TestWithoutInventory(t *testing.T) {
	base := newFixture(t)
	for _, p := range []faultCase{
		{"listen", func(l *fixture) {
			l.replaceInFile(nodeconf.NodeConf, `listen: "0.0.0.0:4250"`, `listen: "198.18.0.77:4250"`)
		}, diag.Critical, nodeconf.NodeConf, "does not name"},
		{"advertise", func(l *fixture) { l.appendToFile(nodeconf.LocalConf, "client_advertise: \"bus.acme.test:4250\"\n") }, diag.Critical, nodeconf.LocalConf, "does not name"},
		{"certificate", func(l *fixture) { l.replaceInFile(nodeconf.NodeConf, `server_name: "n1"`, `server_name: "n2"`) }, diag.Critical, "tls/server.crt", "belongs to node n1"},
		{"routes", func(l *fixture) { l.replaceInFile(nodeconf.SecretsConf, "@10.0.0.2:6250", "@10.0.0.3:6250") }, diag.Critical, nodeconf.SecretsConf, "names 1 other nodes"},
		{"itself", func(l *fixture) { l.replaceInFile(nodeconf.SecretsConf, "@10.0.0.2:6250", "@10.0.0.1:6250") }, diag.Critical, nodeconf.SecretsConf, "names 1 other nodes"},
	} {
		t.Run(p.name, func(t *testing.T) {
			l := base.render(t)
			p.inject(l)
			if got := l.check(false); !strings.Contains(formatFindings(got), p.wantText) || got.findings.Worst() != p.wantSeverity {
				t.Errorf("nothing says %q:\n%s", p.wantText, formatFindings(got))
			}
		})
	}
}

func TestWarnsOfDisruptiveReloads(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	base := newFixture(t)
	old := base.render(t)
	edit := func(file, from, to string) func(*fixture) {
		return func(l *fixture) { l.replaceInFile(file, from, to) }
	}
	for _, c := range []struct {
		name     string
		inject   func(l *fixture)
		wantText string // empty: no finding
	}{
		{"nothing", func(*fixture) {}, ""},
		{"a comment", func(l *fixture) { l.appendToFile(nodeconf.LocalConf, "# hello\n") }, ""},
		{"the same number spelled otherwise", edit(mainConf, "max_payload:       1MB", "max_payload: 1048576"), ""},
		{"a limit", edit(mainConf, "max_connections:   10000", "max_connections: 20000"), ""},
		{"a new certificate", func(l *fixture) { l.copyFile(l.file("pki/n1/api.crt"), "tls/server.crt") }, ""},
		{"a permission", edit(accountsConf, `publish: ["notice.*.>"]`, `publish: ["notice.*.>", "x"]`), ""},
		{"a new account", edit(accountsConf, "  BUS {", "  OTHER {}\n  BUS {"), ""},
		{"a larger payload", edit(mainConf, "max_payload:       1MB", "max_payload: 2MB"), ""},
		{"a smaller payload", edit(mainConf, "max_payload:       1MB", "max_payload: 512KB"), "closes each client that sends a larger message"},
		{"fewer connections", edit(mainConf, "max_connections:   10000", "max_connections: 5000"), "max_connections was lowered"},
		{"a smaller payload by default", func(l *fixture) { l.replaceInFile(mainConf, "max_payload:       1MB", "") }, ""},
		{"cluster name", edit(clusterConf, `name: "unibus"`, `name: "other"`), "after a reload the other nodes refuse this one"},
		{"a static user", func(l *fixture) {
			l.replaceInFile(accountsConf, `      { nkey: "`+l.publicKey("sys")+`" }`, "")
		}, "accounts changed: a reload closes the connections of all bus users"},
		{"a tag", func(l *fixture) { l.appendToFile(nodeconf.LocalConf, "server_tags: [a]\n") }, "server_tags changed: a reload closes the connections of all bus users"},
		{"certificates of clients", edit(tlsConf, "timeout: 10", "timeout: 10\nverify: true"), "tls.verify changed: a reload closes the connections of all bus users"},
		{"optional certificates of clients", edit(tlsConf, "timeout: 10", "timeout: 10\nverify: optional"), ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := base.render(t)
			c.inject(l)
			lint := &linter{dir: l.dir, now: l.now}
			if !lint.loadConfig() {
				t.Fatalf("cannot be read:\n%s", formatFindings(lint))
			}
			lint.checkReloadFrom(old.dir)
			got := formatFindings(lint)
			switch {
			case c.wantText == "" && got != "":
				t.Errorf("findings about a harmless change:\n%s", got)
			case !strings.Contains(got, c.wantText) || (c.wantText != "" && lint.findings.Worst() != diag.Warning):
				t.Errorf("nothing warns %q:\n%s", c.wantText, got)
			}
		})
	}
}

func TestReadConfSyntax(t *testing.T) {
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "inner.conf"), "INNER = 7\n", 0o600)
	path := filepath.Join(dir, "a.conf")
	writeFile(t, path, `# comment
a: 1, b = "x\ty"; c 'raw\n'   // comment
include inner.conf
D: [1, "two", three
  # comment in a list
  $INNER ]
e { f: { g: $a }, h { } }
"quoted key": yes
url: nats://h:1/#no
size: 4KB; big: 2M
twice: 1
TWICE: 2
env: $FROM_ENV
hash: $2a$11$abc
`, 0o600)
	t.Setenv("FROM_ENV", "12")
	c, err := readConf(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []struct {
		path string
		text string
		kind confKind
		line int
	}{
		{"a", "1", confNumber, 2},
		{"b", "x\ty", confString, 2},
		{"c", `raw\n`, confString, 2},
		{"inner", "7", confNumber, 1},
		{"e.f.g", "1", confNumber, 2},
		{"quoted key", "yes", confBool, 8},
		{"url", "nats://h:1/#no", confString, 9},
		{"twice", "2", confNumber, 12},
		{"hash", "$2a$11$abc", confString, 14},
	} {
		v := c.root.lookup(want.path)
		if v == nil || v.text != want.text || v.kind != want.kind || v.pos.line != want.line {
			t.Errorf("%s = %+v, want %q of kind %d on line %d", want.path, v, want.text, want.kind, want.line)
		}
	}
	if got := c.root.lookup("d").strings(); strings.Join(got, " ") != "1 two three 7" {
		t.Errorf("the list is %q", got)
	}
	for key, want := range map[string]float64{"size": 4096, "big": 2e6, "env": 12} {
		if n, _ := c.root.lookup(key).number(); n != want {
			t.Errorf("%s = %v, want %v", key, n, want)
		}
	}
	for _, broken := range []string{
		"a {", "a [1", `a "x`, "a 'x", `a "\q"`, "a: $NOWHERE", "include nowhere",
		"include broken.conf", ": 1",
	} {
		path := filepath.Join(dir, "broken.conf")
		writeFile(t, path, broken+"\n", 0o600)
		if c, err := readConf(path); err == nil {
			t.Errorf("%q was read as %+v", broken, c.root)
		}
	}
}

func FuzzReadConf(f *testing.F) {
	for _, seed := range []string{"a: 1", "a { b [1, 'x'] }", `x "\x41"`, "include y", "{a: {}}", "a $b"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		path := filepath.Join(t.TempDir(), "a.conf")
		writeFile(t, path, text, 0o600)
		if c, err := readConf(path); err == nil && c.root == nil {
			t.Error("neither a value nor an error")
		}
	})
}

const day = 24 * time.Hour

func must[T any](v T, err error) func(t *testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// The services read a seed with a byte order mark, so it is no finding.
func TestSeedFromWindows(t *testing.T) {
	f := newFixture(t).render(t)
	path := filepath.Join(f.dir, "creds", nodeconf.Key{Name: nodeconf.GatewayKey}.File())
	writeFile(t, path, "\uFEFF"+strings.TrimSpace(string(must(os.ReadFile(path))(t)))+"\r\n", 0o600)
	if l := f.check(true); len(l.findings) > 0 {
		t.Error(formatFindings(l))
	}
}
