package plan

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

func planOf(t *testing.T, conf string, o Options) (*Plan, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "nats-server.conf")
	if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	old, err := oldconf.Read(time.Now(), path)
	if err != nil {
		return nil, err
	}
	return Make(old, o)
}

// describe returns all that the plan prints and writes, on one line. It fails the test unless other commands accept the files.
func describe(t *testing.T, p *Plan) string {
	t.Helper()
	var out bytes.Buffer
	con := &term.Console{Out: term.NewScreen(&out), Err: term.NewScreen(&out), Env: func(string) string { return "" }}
	dir := t.TempDir()
	paths, err := p.Write(dir, false)
	if err != nil || p.Print(con) != nil || json.NewEncoder(&out).Encode(p) != nil {
		t.Fatal(err)
	}
	if strings.ContainsAny(out.String(), "\x1b\r") {
		t.Errorf("the plan prints a control character: %q", out.String())
	}
	for _, path := range paths {
		text, _ := os.ReadFile(path)
		out.Write(text)
		if _, err := accessfile.Parse(bytes.NewReader(text)); filepath.Base(path) == AccessFile && err != nil {
			t.Errorf("%v:\n%s", err, text)
		}
	}
	if _, err := inventory.ReadAccountRows(filepath.Join(dir, AccountsFile)); err != nil {
		t.Error(err)
	}
	for _, program := range p.Programs {
		if _, err := bus.ParseHandle(string(program.Handle)); err != nil || program.Rights.Validate() != nil {
			t.Errorf("invalid: %+v", program)
		}
	}
	return strings.Join(strings.Fields(out.String()), " ")
}

type planCase struct{ name, conf, want string }

// planCases have what a plan or its error must say, separated by |. A part that begins with ! must be missing.
func planCases() []planCase {
	user := func(fields string) string {
		return "authorization {users: [{user: u, password: hunter2, " + fields + "}]}"
	}
	shared := func(export, imported string) string {
		return "accounts {A {exports: [" + export + "], users: [{user: a}]}, B {imports: [" + imported + "], users: [{user: b}]}}"
	}
	return []planCase{
		{
			"unknown settings in blocks", "ws {port: 1, new_a: hunter2, tls {new_b: 1}, headers {Any: x}}\ncluster {tls {verify: true, new_c: 1}}\n" +
				"jetstream {limits {batch {new_d: 1}}}\nleaf {remotes: [{url: x, new_e: 1}]}\nserver_metadata {any: x}",
			"websocket.new_a|websocket.tls.new_b|cluster.tls.new_c|jetstream.limits.batch.new_d|leafnodes.remotes.new_e|Unknown settings: 5",
		},
		{"WebSocket's own open user", "authorization {users: [{user: u, password: p}]}\nws {no_auth_user: u}", "send no login|Cannot move: 1"},
		{"no login", "port: 4222", "app: full|Connections without a login|generate_key: true|has its own port"},
		{"token", "authorization {token: hunter2}", "app: full|!without a login"},
		{"open beside the system", "accounts {$SYS {users: [{user: s, pass: hunter2}]}}", "without a login|system account $SYS|!s: full"},
		{"closed beside the system", "accounts {$SYS {users: [{user: s}]}}\n" + user(""), "!without a login"},
		{"single user", "authorization {user: u, pass: hunter2, permissions: {publish: a}}", "u: full|ignores the permissions"},
		{"defaults", "authorization {default_permissions: {pub: a}, users: [{user: u}, {user: v, permissions: {}}]}", "u: allow publish a|v: full"},
		{"defaults stay in their block", "authorization {permissions: {pub: a}}\naccounts {A {users: [{user: u}]}}", "u: full"},
		{"empty list", user("permissions: {publish: []}"), "u: full|An empty list"},
		{"odd allow", user(`permissions: {publish: "a.ü"}`), "u: deny publish >|Fewer rights: 1"},
		{"odd deny", user(`permissions: {publish: {deny: "a.x*.b"}}`), "u: deny publish a.*.b|Fewer rights: 1"},
		{"long deny", user(`permissions: {publish: {deny: "a.` + strings.Repeat("b.", 80) + `c"}}`), "b.b.>|Fewer rights: 1"},
		{"placeholder", user(`permissions: {subscribe: "a.{handle}"}`), "u: deny subscribe >"},
		{"star", user(`permissions: {subscribe: "a.*"}`), "a subscription to a.>.|no message at all|Fewer rights: 1"},
		{"star in a queue group", user(`permissions: {subscribe: "a.* q"}`), "pattern a.* q, older servers also accept a subscription to a.>"},
		{"star and all below", user(`permissions: {subscribe: ["a.*", "a.*.>"]}`), "a subscription to a.>.|Fewer rights: 1"},
		{"star and some below", user(`permissions: {subscribe: ["a.*", "a.*.b"]}`), "a subscription to a.>.|Fewer rights: 1"},
		{"covered star", user(`permissions: {subscribe: ["a.*", "a.>"]}`), "Fewer rights: 0"},
		{"inner star", user(`permissions: {subscribe: "a.*.b"}`), "Fewer rights: 0"},
		{"lax deny", user(`permissions: {subscribe: {deny: "a.b q"}}`), "Older servers"},
		{"plain deny", user(`permissions: {subscribe: {deny: "a.b"}}`), "Fewer rights: 0"},
		{"responder", user(`permissions: {subscribe: "a  q", allow_responses: {max: 3, expires: "5s"}}`), "a q|responses: 3/5s"},
		{"two spellings", user("permissions: {pub: a, publish: b}"), "picks one at random"},
		{"MQTT user", user("allowed_connection_types: [mqtt]"), "only as MQTT is left out|0 programs"},
		{"WebSocket user", user("allowed_connection_types: [WEBSOCKET]"), "only as WEBSOCKET has no such limit"},
		{"certificates", `tls {verify_and_map: true}` + "\n" + `authorization {users: [{user: "CN=Zoë,O=Acme"}]}`, "cn-zoe-o-acme: full|no login in unibus"},
		{
			"names", `accounts {SHOP {users: [{user: admin}, {user: Web}]}, "9 €" {users: [{user: web}, {user: "\x1b[2J"}]}}`,
			"shop-admin: full|shop-web: full|account-9-web: full|user-2j: full",
		},
		{"namesakes", "accounts {SHOP {}, shop {}}", `!"shop disk|"shop-`},
		{"unknown", "colour: red\nUSED: 1\nport: $USED\n" + user("permissions: {publish: {denny: a}}"), `"colour" is no|publish.denny" is no|!USED`},
		{
			"features", "leafnodes {port: 1}\nmqtt {port: 2}\ngateway {name: g}\njetstream {domain: d, key: hunter2}",
			"Leaf nodes|MQTT|Gateways|JetStream domain|encryption at rest",
		},
		{"leaf for MQTT", "mqtt {port: 1}", "Or: Connect the devices to a leaf node|--leaf --mqtt|revoke one alone|Cannot move: 1"},
		{"leaf for an MQTT user", user("allowed_connection_types: [mqtt]"), "--leaf --mqtt|revoke one alone"},
		{"leaf for a site", "leafnodes {port: 1}", "Or: Link each leaf node|revoke one alone"},
		{"leaf for a site's user", user("allowed_connection_types: [leafnode]"), "Or: Link each leaf node"},
		{"leaf for open WebSocket", "ws {port: 1}", "let a leaf node serve WebSocket"},
		{"leaf for WebSocket's open user", user("") + "\nws {no_auth_user: u}", "let a leaf node serve WebSocket"},
		{"leaf for a callout", "authorization {users: [{user: u}], auth_callout {auth_users: [u]}}", "keep its server as a leaf node"},
		{"no leaf where a login or a proxy helps", user("") + "\nws {port: 1}\ngateway {name: g}", "!leaf node"},
		{"settings of nats-server 2.15.4", "max_connect_line: 8KB\nallowed_algorithms: [ed25519]", `!" is no`},
		{"server settings", "max_payload: 8MB\nping_interval: \"1m\"", "max_payload: 8388608|ping_max: 6"},
		{
			"old limits", "jetstream: on\naccounts {A {jetstream {max_file: 2GB, max_streams: 7}, limits {max_conn: 9, max_subs: 5}}}",
			"a disk=6GB memory=128MB streams=7 consumers=250 connections=9|no limit max_subs",
		},
		{"closed account", "accounts {A {limits {max_conn: 0}, users: [{user: u}]}}", "may have no connection|0 programs"},
		{"no JetStream", "accounts {A {users: [{user: u}, {user: v, permissions: {pub: a}}]}}", "had no JetStream|Who: u Do"},
		{"prefix", shared(`{stream: "o.>"}`, `{stream: {account: A, subject: "o.>"}, prefix: p}`), `"from=a to=b subjects=o.> as=p.o.>"`},
		{"service", shared(`{service: "s.*"}`, `{service: {account: A, subject: "s.*"}, to: "t.$1"}`), `"from=a to=b service=s.* as=t.*"`},
		{
			"third account", "accounts {A {exports: [{service: s}, {stream: s}]}, B {imports: [{service: {account: A, subject: s}}]}, " +
				"C {imports: [{stream: {account: A, subject: s}}]}}",
			"account c can read the requests that account b sends to a on s|2 shares",
		},
		{"not exported", shared(`{stream: "o.>", accounts: [C]}`, `{stream: {account: A, subject: "o.>"}}`), "no export allows it|0 shares"},
		{"reordered", shared(`{stream: "o.*.*"}`, `{stream: {account: A, subject: "o.*.*"}, to: "p.$2.$1"}`), "cannot reorder|Who: b|0 shares"},
		{"API", shared(`{service: "$JS.API.>"}`, `{service: {account: A, subject: "$JS.API.>"}}`), "share one of its consumers|0 shares"},
		{"chunks", shared(`{service: s, response_type: chunked}`, `{service: {account: A, subject: s}}`), "only the first response|1 share"},
		{"mapping", `mappings {"a.*": [{dest: "b.$1", weight: 50%}]}`, "The mapping of a.* to b.$1|Who: app|choose the subject"},
		{"unset password", "authorization {user: u, password: $hunter2}", "u: full"},
		{"unset name", "authorization {user: $UNSET_NAME, password: x}", `:1: the plan needs the variable "UNSET_NAME"`},
		{"seed as nkey", "authorization {users: [{nkey: SUhunter2}]}", "public key of a user"},
		{"space in password", "authorization {\nuser: u\npassword: a hunter2\n}", "nats-server.conf:"},
		{"escape in password", "port: 1\ntoken: \"\\xhunter2\"", "nats-server.conf:2|!'hu'"},
		{"number as password", "authorization {user: u, password: 9999999999999999999999}", "starts like a number|!99999"},
		{"byte order mark", "\uFEFFport: 1", "byte order mark"},
		{"line ends of Windows", "authorization {\r\n users: [\r\n {user: u, permissions: {pub: a}}\r\n ]\r\n}\r\n", "u: allow publish a"},
		{"cycle", "include nats-server.conf", "includes itself"},
		{"missing include", "include other.conf", "other.conf does not exist"},
		{"empty", "", "no nats-server settings"},
		{"operator without accounts", "operator: /nowhere/operator.jwt", "contain no account JWTs"},
	}
}

func (c planCase) check(t *testing.T, o Options) {
	t.Helper()
	p, err := planOf(t, c.conf, o)
	got := fmt.Sprint(err)
	if err == nil {
		got = describe(t, p)
	}
	for want := range strings.SplitSeq(c.want+"|!hunter2", "|") {
		if text, isForbidden := strings.CutPrefix(want, "!"); strings.Contains(got, text) == isForbidden {
			t.Errorf("%s: want %q in: %.900s", c.name, want, got)
		}
	}
}

// Each configuration gives a plan or an error with these words, and neither has its password.
func TestPlans(t *testing.T) {
	for _, c := range planCases() {
		c.check(t, Options{})
	}
	if _, isSet := os.LookupEnv("UNSET_NAME"); isSet {
		t.Error("a stand-in has stayed in the environment")
	}
}

func TestConsumerLimitCoversTheSettingsOfStreams(t *testing.T) {
	stream := oldcluster.Stream{Account: "A"}
	stream.Config.Name, stream.Config.MaxConsumers = "ORDERS", 1000
	beyondAnyLimit := oldcluster.Stream{Account: "A"}
	beyondAnyLimit.Config.Name, beyondAnyLimit.Config.MaxConsumers = "EVENTS", 2_000_000

	p, err := planOf(t, `accounts {A {jetstream: on, users: [{user: u}]}}`,
		Options{Usage: []oldcluster.Usage{{IsSystem: true, Streams: []oldcluster.Stream{stream, beyondAnyLimit}}}})
	if err != nil {
		t.Fatal(err)
	}
	if got := describe(t, p); p.Accounts[0].Limits.Consumers != 1000 || !strings.Contains(got, "max_consumers above") {
		t.Errorf("the plan is: %s", got)
	}
}

// The limits hold three replicas of what the streams have or reserve, and stay below the alert at 80 %.
func TestLimitsFitTheUsage(t *testing.T) {
	usage := oldcluster.Usage{IsSystem: true, Connections: []oldcluster.Connection{
		{Account: "A", User: "u", Type: "mqtt", Subscriptions: []string{"a.>"}}, {Account: "A", User: "hunter2", Name: "cron"},
	}}
	err := json.Unmarshal([]byte(`[
		{"config": {"name": "FULL", "storage": "file", "max_bytes": 1073741824, "placement": {"tags": ["ssd"]}}, "state": {"consumer_count": 301}},
		{"config": {"name": "OPEN", "storage": "file", "mirror": {"external": {}}}, "state": {"bytes": 536870912}},
		{"config": {"name": "FAST", "storage": "memory"}, "state": {"bytes": 10485760}}]`), &usage.Streams)
	if err != nil {
		t.Fatal(err)
	}
	for i := range usage.Streams {
		usage.Streams[i].Account = "A"
	}
	p, err := planOf(t, `mqtt {port: 1}, accounts {A {jetstream: on, users: [{user: u, permissions: {sub: "a.*"}}]}}`,
		Options{Usage: []oldcluster.Usage{usage}})
	if err != nil {
		t.Fatal(err)
	}
	got := describe(t, p)
	for _, want := range []string{
		"a disk=8GB memory=96MB streams=20 consumers=610", "Who: stream a/FULL", "Who: stream a/OPEN", "Who: u, 1 connection to a now",
		"Who: connection cron", "has this subscription now",
	} {
		if !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("want %q, and no token, in: %s", want, got)
		}
	}
}

func TestRename(t *testing.T) {
	const conf = "accounts {A {users: [{user: u}, {user: v}]}}"
	p, err := planOf(t, conf, Options{Names: map[string]string{"A": "shop", "A/u": "v"}})
	if err != nil || !strings.Contains(describe(t, p), "shop-v: full v: full") {
		t.Errorf("%+v: %v", p, err)
	}
	for _, names := range []map[string]string{{"w": "x"}, {"u": "X"}, {"u": "x", "v": "x"}, {"u": "unibus"}} {
		if _, err := planOf(t, conf, Options{Names: names}); err == nil {
			t.Errorf("%v is accepted", names)
		}
	}
}

// A second run replaces an edited file only if it is forced, and never a file that it has not written itself.
func TestWriteKeepsFiles(t *testing.T) {
	p, err := planOf(t, "max_payload: 2MB", Options{})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(force, isWanted bool) {
		t.Helper()
		if _, err := p.Write(dir, force); (err == nil) != isWanted {
			t.Errorf("with force=%t: %v", force, err)
		}
	}
	write(false, true)
	write(false, true)
	p.Accounts[0].Limits.Streams++
	write(false, false)
	write(true, true)
	if err := os.WriteFile(filepath.Join(dir, ServerFile), []byte("port: 4222\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	write(true, false)
}

// Any configuration gives an error, or a plan whose files the other commands accept.
func FuzzPlan(f *testing.F) {
	for _, c := range planCases() {
		f.Add(c.conf)
	}
	f.Fuzz(func(t *testing.T, conf string) {
		if strings.Contains(conf, "..") { // no include may leave the test's directory
			return
		}
		if p, err := planOf(t, conf, Options{}); err == nil {
			describe(t, p)
		}
	})
}
