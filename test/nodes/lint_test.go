package nodes

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// configEditor edits the rendered configuration of node 1.
type configEditor struct {
	t *testing.T
	*cluster.Cluster
}

func (e configEditor) file(name string) string {
	return filepath.Join(e.Etc(1), "nats", filepath.FromSlash(name))
}

// edit replaces old in a file until the test ends. If old is empty, it appends the
// replacement.
func (e configEditor) edit(name, old, replacement string) {
	e.t.Helper()
	before, err := os.ReadFile(e.file(name))
	if err != nil {
		e.t.Fatal(err)
	}
	if old != "" && bytes.Count(before, []byte(old)) != 1 {
		e.t.Fatalf("%q does not stand once in %s:\n%s", old, name, before)
	}
	after := strings.Replace(string(before), old, replacement, 1)
	if old == "" {
		after = string(before) + replacement + "\n"
	}
	e.overwrite(name, []byte(after))
	e.t.Cleanup(func() { e.overwrite(name, before) })
}

func (e configEditor) overwrite(name string, data []byte) {
	e.t.Helper()
	if err := os.WriteFile(e.file(name), data, 0o600); err != nil { // the mode of an existing file stays
		e.t.Fatal(err)
	}
}

func (e configEditor) check(args ...string) cluster.Result {
	e.t.Helper()
	return e.CLI(append([]string{"config", "check", "--dir", e.Etc(1), "--inventory", e.Inventory()}, args...)...)
}

// `config check` reports each fault in one line with the file and the fix. This
// includes faults that nats-server -t accepts, or describes less clearly.
func TestConfigCheckBesideTheStockServer(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{NoWait: true, Start: []int{}})
	if r := c.CLI("config", "check", "--dir", c.Etc(1), "--inventory", c.Inventory()); r.Code != 0 ||
		!strings.HasPrefix(r.Stdout, "CONFIG OK") {
		t.Fatalf("a rendered node: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	p := c.Ports[0]
	for _, fault := range []struct {
		name, file, old, replacement string
		want                         string // expected text of the finding
		passes                       bool   // whether nats-server -t accepts it, so that an operator would notice too late
	}{
		{"server_name", "node.conf", `server_name: "n1"`, "", "server_name is missing", false},
		{"duration", "conf.d/local.conf", "", "write_deadline: 1m", `quote it: write_deadline: "1m"`, false},
		{"password", "conf.d/secrets.conf", "@127.0.0.1:" + fmt.Sprint(c.Ports[1].Route), "x$ROUTE_PASSWORD@127.0.0.1:" + fmt.Sprint(c.Ports[1].Route), "$VARIABLE inside a URL", true},
		{"monitor", "node.conf", fmt.Sprintf("127.0.0.1:%d", p.Monitor), fmt.Sprintf("0.0.0.0:%d", p.Monitor), "without a password", true},
		{"placeholder", "conf.d/cluster.conf", `"unibus"`, `"CHANGE_ME"`, "placeholder", true},
		{"CA", "node.conf", "cluster-ca.crt", "client-ca.crt", "cluster.tls.ca_file", true},
		{"include", "nats-server.conf", `include "conf.d/local.conf"`, `include "conf.d/locals.conf"`, "does not exist", false},
		{"syntax", "conf.d/local.conf", "", "max_connections: [", "never closed", false},
		{"spelling", "conf.d/local.conf", "", "max_conections: 5", `nats-server refuses it: unknown field "max_conections"`, false},
		{"type", "conf.d/local.conf", "", "max_connections: many", "nats-server refuses it: ", false},
	} {
		t.Run(fault.name, func(t *testing.T) {
			configEditor{t, c}.edit(fault.file, fault.old, fault.replacement)
			err := exec.CommandContext(t.Context(), filepath.Join(c.Bin, "nats-server"),
				"-t", "-c", configEditor{t, c}.file("nats-server.conf")).Run()
			if passes := err == nil; passes != fault.passes {
				t.Errorf("nats-server -t passes=%t, want %t", passes, fault.passes)
			}
			r := configEditor{t, c}.check()
			lines := strings.Split(strings.TrimSpace(r.Stdout), "\n")
			if r.Code != 2 || len(lines) != 2 {
				t.Fatalf("exit %d, want 2 with one finding and one summary\n%s%s", r.Code, r.Stdout, r.Stderr)
			}
			if !strings.Contains(lines[0], fault.want) ||
				!strings.HasPrefix(lines[0], filepath.Join(c.Etc(1), "nats")) || !strings.Contains(lines[0], "; fix: ") {
				t.Errorf("the finding is %q, want the file and %q", lines[0], fault.want)
			}
		})
	}
}

// A configuration that was rendered for another path is checked with the certificates
// beside it.
func TestConfigCheckOfAStagedNode(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{NoWait: true, Start: []int{}})
	staged := filepath.Join(t.TempDir(), "n1")
	if r := c.CLI("config", "render", "--inventory", c.Inventory(), "--secrets", c.Secrets(), "--pki", c.PKI(), "--node", "n1",
		"--out", staged, "--etc", "/etc/unibus"); r.Code != 0 {
		t.Fatalf("render: %s", r.Stderr)
	}
	if r := c.CLI("config", "check", "--dir", staged, "--inventory", c.Inventory()); r.Code != 0 {
		t.Errorf("exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	other, err := os.ReadFile(filepath.Join(c.Etc(2), "tls", "route.key"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(staged, "tls", "route.key"), other, 0o600); err != nil {
		t.Fatal(err)
	}
	r := c.CLI("config", "check", "--dir", staged, "--inventory", c.Inventory())
	if r.Code != 2 || !strings.Contains(r.Stdout, "route.key: does not belong to") {
		t.Errorf("a key of another node: exit %d\n%s", r.Code, r.Stdout)
	}
}

// `config check --against` predicts correctly whether the stock server accepts a
// reload.
func TestConfigCheckPredictsReload(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	c := cluster.Start(t, cluster.Options{NoWait: true})
	cluster.WaitReady(t, 30*time.Second, "the server of node 1", func() error { return c.NATSHealthy(t.Context(), 1) })
	old := filepath.Join(t.TempDir(), "running")
	if err := os.CopyFS(old, os.DirFS(c.Etc(1))); err != nil {
		t.Fatal(err)
	}
	p := c.Ports[0]
	for _, change := range []struct {
		name, file, old, replacement string
		refused                      bool
	}{
		{"a limit", "nats-server.conf", "max_connections:   10000", "max_connections: 20000", false},
		{"log level", "conf.d/local.conf", "", "debug: true", false},
		{"a tag", "conf.d/local.conf", "", "server_tags: [a]", false},
		{"ping", "nats-server.conf", `ping_interval: "20s"`, `ping_interval: "25s"`, false},
		{"a permission", "conf.d/accounts.conf", `publish: ["notice.*.>"]`, `publish: ["notice.*.>", "x"]`, false},
		{"an account", "conf.d/accounts.conf", "  BUS {", "  OTHER {}\n  BUS {", false},
		{"authorization timeout", "conf.d/accounts.conf", "\n  timeout: 25", "\n  timeout: 30", false},
		{"TLS timeout", "conf.d/tls.conf", "\ntimeout: 10", "\ntimeout: 12", false},
		{"smaller store", "conf.d/jetstream.conf", "max_memory_store: 256MB", "max_memory_store: 128MB", true},
		{"store_dir", "node.conf", `/jetstream"`, `/elsewhere"`, true},
		{"sync_interval", "conf.d/jetstream.conf", "sync_interval: always", `sync_interval: "2m"`, true},
		{"strict", "conf.d/jetstream.conf", "strict: true", "strict: false", true},
		{"unique_tag", "conf.d/jetstream.conf", "strict: true", "strict: true\nunique_tag: az", true},
		{"lame duck", "nats-server.conf", `lame_duck_duration:     "30s"`, `lame_duck_duration: "40s"`, true},
		{"max_subscriptions", "nats-server.conf", "max_subscriptions: 50000", "max_subscriptions: 50001", true},
		{"listen", "node.conf", fmt.Sprintf("\nlisten: \"127.0.0.1:%d", p.NATS), fmt.Sprintf("\nlisten: \"127.0.0.1:%d", p.API), true},
		{"monitor", "node.conf", fmt.Sprintf("127.0.0.1:%d", p.Monitor), fmt.Sprintf("127.0.0.1:%d", p.API), true},
		{"route listen", "node.conf", fmt.Sprintf("127.0.0.1:%d", p.Route), fmt.Sprintf("127.0.0.1:%d", p.API), true},
		{"pool_size", "conf.d/cluster.conf", "pool_size: -1", "pool_size: 2", false},
		{"callout", "conf.d/accounts.conf", "allowed_accounts: [BUS, WAIT, AUTH]", "allowed_accounts: [BUS, WAIT, AUTH, CTRL]", true},
		{"server_name", "node.conf", `server_name: "n1"`, `server_name: "n4"`, true},
		{"larger store", "conf.d/jetstream.conf", "max_file_store:   16GB", "max_file_store: 17GB", false}, // last, because a reload cannot undo it
	} {
		t.Run(change.name, func(t *testing.T) {
			configEditor{t, c}.edit(change.file, change.old, change.replacement)
			r := configEditor{t, c}.check("--against", old)
			if foretold := strings.Contains(r.Stdout, "the server would refuse a reload"); foretold != change.refused {
				t.Errorf("foretold refused=%t, want %t\n%s", foretold, change.refused, r.Stdout)
			}
			if refused := reload(t, c, 1); refused != change.refused {
				t.Errorf("the server refused=%t, want %t", refused, change.refused)
			}
		})
		reload(t, c, 1) // restores the old configuration
	}
}

// reload makes the server of node i read its configuration again, and reports whether
// the server refused it.
func reload(t *testing.T, c *cluster.Cluster, i int) (refused bool) {
	t.Helper()
	before, err := os.ReadFile(c.LogFile(i, cluster.NATS))
	if err != nil {
		t.Fatal(err)
	}
	c.Reload(i, cluster.NATS)
	cluster.WaitFor(t, time.Minute, "the reload", func() error {
		log, err := os.ReadFile(c.LogFile(i, cluster.NATS))
		if err != nil {
			return err
		}
		output := string(log[len(before):])
		refused = strings.Contains(output, "Failed to reload server configuration")
		if !refused && !strings.Contains(output, "Reloaded server configuration") {
			return errors.New("the log does not say yet")
		}
		return nil
	})
	return refused
}
