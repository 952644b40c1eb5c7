// Package external runs programs that are not part of unibus.
package external

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Find returns the path of a program: that in bin/tools, where make puts it, or else
// that in PATH. If there is none, it skips the test and names the Debian package, if there
// is one.
func Find(t testing.TB, name, debian string) string {
	t.Helper()
	path := findProgram(name)
	if path == "" && debian == "" {
		t.Skipf("there is no %s (make tools)", name)
	}
	if path == "" {
		t.Skipf("there is no %s (make tools, or Debian: apt-get install %s)", name, debian)
	}
	return path
}

func findProgram(name string) string {
	path := cluster.RepositoryFile("bin/tools/" + name)
	if _, err := os.Stat(path); err == nil {
		return path
	}
	path, err := exec.LookPath(name)
	if err != nil {
		return ""
	}
	return path
}

// Start runs a program until the test ends, and returns the file with its output.
// If the test fails, it logs the last lines.
func Start(t testing.TB, path string, args ...string) (logFile string) {
	t.Helper()
	logFile = filepath.Join(t.TempDir(), filepath.Base(path)+".log")
	log, err := os.Create(logFile)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), path, args...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = log.Close()
		if tier.NeedsLogs(t) {
			t.Logf("--- %s ---\n%s", filepath.Base(path), cluster.Tail(logFile, 40))
		}
	})
	return logFile
}

// BalancerName is a name of the API that BehindBalancer adds.
const BalancerName = "bus.test"

// BehindBalancer is an Edit of cluster.Options that adds BalancerName.
func BehindBalancer(l *cluster.Layout) error { return WithAPINames(BalancerName)(l) }

// WithAPINames returns an Edit of cluster.Options. It adds names of the API, HOST or
// HOST:PORT, to every node, so that the nodes accept requests that are signed for them.
func WithAPINames(names ...string) func(*cluster.Layout) error {
	return func(l *cluster.Layout) error {
		for i := range l.Ports {
			file := filepath.Join(l.Etc(i+1), "membership.env")
			text, err := os.ReadFile(file)
			if err != nil {
				return err
			}
			line := regexp.MustCompile(`(?m)^(UNIBUS_AUTHORITIES="?[^"\n]*)`) // the first name stays the node's own
			if !line.Match(text) {
				return errors.New("membership.env names no authorities")
			}
			if err := os.WriteFile(file, line.ReplaceAll(text, []byte("${1},"+strings.Join(names, ","))), 0o600); err != nil {
				return err
			}
		}
		return nil
	}
}

// HAProxy starts a HAProxy with the configuration of deploy/haproxy in front of the
// nodes. It returns its port, its admin socket and its log.
func HAProxy(t testing.TB, c *cluster.Cluster) (port int, socket, log string) {
	t.Helper()
	front := loopbackFront(t, c)
	socket, log = startHAProxy(t, c, front)
	return front.Port, socket, log
}

// HAProxyWithDefaultProbe is like HAProxy, but checks the nodes with the short form "option httpchk /healthz", which
// sends OPTIONS requests. It returns the admin socket.
func HAProxyWithDefaultProbe(t testing.TB, c *cluster.Cluster) (socket string) {
	t.Helper()
	const probe = "option httpchk\n  http-check send meth GET uri /healthz ver HTTP/1.1 hdr Host unibus\n  http-check expect status 200\n"
	socket, _ = startHAProxy(t, c, loopbackFront(t, c), [2]string{probe, "option httpchk /healthz\n"})
	return socket
}

// HAProxyState returns the state of a node in HAProxy's backend, such as UP, and the HTTP status of its last probe.
func HAProxyState(socket, node string) (state, probeStatus string, err error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return "", "", err
	}
	defer func() { _ = conn.Close() }()

	if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return "", "", err
	}
	if _, err := io.WriteString(conn, "show stat\n"); err != nil {
		return "", "", err
	}
	rows, err := csv.NewReader(conn).ReadAll()
	if err != nil {
		return "", "", err
	}

	for _, row := range rows {
		if row[0] == "nodes" && row[1] == node {
			state, _, _ = strings.Cut(row[slices.Index(rows[0], "status")], " ") // "UP 5/6" after a failed probe
			return state, row[slices.Index(rows[0], "check_code")], nil
		}
	}
	return "", "", fmt.Errorf("haproxy knows no %s", node)
}

// startHAProxy starts HAProxy with the configuration of deploy/haproxy. Each edit is a text in it and its replacement.
func startHAProxy(t testing.TB, c *cluster.Cluster, front Front, edits ...[2]string) (socket, log string) {
	t.Helper()
	path := Find(t, "haproxy", "haproxy")
	dir := t.TempDir()
	pair := filepath.Join(dir, "unibus.pem")
	var text []byte
	for _, name := range []string{front.Cert, front.Key} {
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text, b...)
	}
	if err := os.WriteFile(pair, text, 0o600); err != nil {
		t.Fatal(err)
	}
	config := cluster.ReadRepositoryFile(t, "deploy/haproxy/haproxy.cfg")
	socket = filepath.Join(dir, "stats")
	replacements := map[string]string{
		"bind :443": "bind " + front.Address(), "/etc/haproxy/unibus.pem": pair, "/etc/unibus/tls/client-ca.crt": c.CA(),
		"192.0.2.1:8470": strings.TrimPrefix(c.APIURL(1), "https://"), "192.0.2.2:8470": strings.TrimPrefix(c.APIURL(2), "https://"),
		"192.0.2.3:8470": strings.TrimPrefix(c.APIURL(3), "https://"), "\nglobal\n": "\nglobal\n  stats socket " + socket + "\n",
	}
	for _, edit := range edits {
		replacements[edit[0]] = edit[1]
	}
	for from, to := range replacements {
		if !strings.Contains(config, from) {
			t.Fatalf("deploy/haproxy has no %q", from)
		}
		config = strings.ReplaceAll(config, from, to)
	}
	file := filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), path, "-c", "-f", file).CombinedOutput(); err != nil ||
		bytes.Contains(out, []byte("WARNING")) {
		t.Fatalf("haproxy -c: %v\n%s", err, out)
	}
	return socket, Start(t, path, "-f", file, "-db")
}
