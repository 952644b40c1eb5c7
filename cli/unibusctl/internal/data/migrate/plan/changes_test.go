package plan

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
)

func manyUsers(count int, password string) string {
	var conf strings.Builder
	for i := range count {
		fmt.Fprintf(&conf, "{user: u%d, password: %s%[1]d}\n", i, password)
	}
	return "authorization {users: [\n" + conf.String() + "]}\n"
}

func TestPlanNamesWhatProgramsNotice(t *testing.T) {
	const (
		users     = "jetstream: on\nauthorization {users: [{user: u, password: hunter2}, {user: v, password: hunter2}]}\n"
		withStar  = `accounts {A {users: [{user: u, password: p, permissions: {subscribe: "orders.*"}}]}}`
		withTLS   = "tls {cert_file: c}\n"
		oneStream = `{"Streams": [{"config": {"name": "S", "storage": "file", "num_replicas": %d}}]}`
		mirror    = `{"Account": "B", "Streams": [{"config": {"name": "M", "mirror": {"name": "S", "external": {"api": "JS.a"}}}}]}`
		sharing   = `accounts {A {exports: [{service: "$JS.API.>", accounts: [%s]}]},
			B {imports: [{service: {account: A, subject: "$JS.API.CONSUMER.%s"}, to: "JS.a.CONSUMER.%[2]s"}]}}`
	)
	for _, c := range []struct{ name, conf, usage, want string }{
		{"nothing", "jetstream: on", "", "demand TLS|without a login|token its own proxy|UNIBUS_USER_TTL|three replicas|Cannot move: 0. More rights: 0"},
		{"no TLS", users, "", "password its own proxy v|MORE RIGHTS THAN BEFORE - Behind a proxy, the old password|rights. Who: u, v"},
		{"TLS", users + withTLS, "", "password its settings|!its own proxy|!demand TLS|More rights: 0"},
		{"optional TLS", users + withTLS + "allow_non_tls: true", `{"Connections": [{"authorized_user": "u", "tls_version": "1.3"}]}`, "use it. Who: v Do"},
		{"only TLS", withTLS, "", "--tls-cert|!demand TLS"},
		{"certificates", users + "tls {verify_and_map: true}", "", "its own proxy|--client-name|certificate is no longer checked"},
		{"a star on a lenient server", withStar, `{"Account": "A", "Version": "2.15.3"}`, "also accept a subscription to orders.>"},
		{"a star on a strict server", withStar, `{"Account": "A", "Version": "2.15.4"}`, "Fewer rights: 0"},
		{"open monitor", "http_port: 8222", "", "The monitor port"},
		{"monitor on loopback", `http: "localhost:8222"`, "", "!The monitor port"},
		{"server on loopback", "http_port: 8222\nlisten: \"127.0.0.1:4222\"", "", "!The monitor port"},
		{"no monitor", "http_port: 0", "", "!The monitor port"},
		{"server's disk", "jetstream {max_file_store: 10GB}", fmt.Sprintf(oneStream, 3), "disk=1GB (was 10|streams=20 (was not set)|!gets three"},
		{"absent users", manyUsers(600, "p"), "", "connections=1200 (was not set)|50000 subscriptions|answers no ping"},
		{
			"same limits", "accounts {A {jetstream {max_file: 2GB, max_mem: 1GB, max_streams: 7, max_consumers: 7}, limits {max_conn: 9}}}", "",
			"!Account a has lower limits",
		},
		{"one replica", users, fmt.Sprintf(oneStream, 1), "with 1 replica gets three|Who: stream app/S|--keep-replicas"},
		{"cost of one replica", users, fmt.Sprintf(oneStream, 1), "times slower than on plain NATS|proxy with --replicas 3|three times the disk"},
		{"unread streams", users, "", "proxy with --replicas 3|!--ping-max"},
		{"three replicas", users, fmt.Sprintf(oneStream, 3), "!--replicas 3"},
		{"patient server", users + "ping_max: 5", "", "Give each proxy --ping-max 30."},
		{"open WebSocket", "websocket {port: 8080}", "", "CANNOT MOVE - WebSocket without a password"},
		{"WebSocket with logins", users + "websocket {port: 8080}", "", "Cannot move: 0"},
		{"five replicas", users, fmt.Sprintf(oneStream, 5), "CANNOT MOVE - A stream with 5 replicas"},
		{"mirror", fmt.Sprintf(sharing, "B", ">"), mirror, "from=a to=b consumer=S/to-b-|Copy a before b|do not need it"},
		{"mirror without an export", fmt.Sprintf(sharing, "C", ">"), mirror, "no import leads|0 shares"},
		{"mirror of a forbidden stream", fmt.Sprintf(sharing, "B", "CREATE.OTHER"), mirror, "no import leads|0 shares"},
		{"large file", strings.Repeat("[1] [INF] Server is ready\n", 400_000), "", "at most 8 MiB"},
	} {
		var o Options
		if c.usage != "" {
			o.Usage = make([]oldcluster.Usage, 1)
			if err := json.Unmarshal([]byte(c.usage), &o.Usage[0]); err != nil {
				t.Fatal(err)
			}
		}
		planCase{c.name, c.conf, c.want}.check(t, o)
	}
}

// In operator mode the users' JWTs may be missing, and then nobody moves.
func TestPlanWithoutUsersCannotMove(t *testing.T) {
	p, err := Make(&oldconf.Installation{Accounts: []*oldconf.Account{{Name: "A", ID: "A"}}}, Options{})
	if err != nil || len(p.findingsOf(CannotMove)) != 1 {
		t.Errorf("%+v: %v", p, err)
	}
}

// The configuration is not parsed again for each variable. Allocations show that on a busy machine too.
func TestVariablesTakeLinearWork(t *testing.T) {
	countAllocations := func(users int) uint64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, err := planOf(t, manyUsers(users, "$UNSET_"), Options{}); err != nil {
			t.Fatal(err)
		}
		runtime.ReadMemStats(&after)
		return after.Mallocs - before.Mallocs
	}
	if few, many := countAllocations(50), countAllocations(500); many > 20*few {
		t.Errorf("50 users take %d allocations, and 500 take %d", few, many)
	}
}

func TestIncludesAreBounded(t *testing.T) {
	dir := t.TempDir()
	files := map[string]string{"large": "include full\n", "full": strings.Repeat("\n", 8<<20)}
	for i := range 20 {
		files[fmt.Sprint("deep", i)] = fmt.Sprintf("include deep%d\n", i+1)
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{"large": "at most 8 MiB", "deep0": "16 deep"} {
		if _, err := oldconf.Read(time.Now(), filepath.Join(dir, name)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
