package upstream

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// nats-server -t --test_reload exits with 3 for a change that a reload cannot load, and names the setting before its values. If this
// fails, cluster apply plans a reload that the server refuses, or prints a secret.
func TestReloadCanBeTriedWithoutAServer(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	running := write("running.conf", "max_connections: 100\nmax_pending: 64MB\n")
	for next, want := range map[string]struct {
		exit   int
		output string
	}{
		"max_connections: 200\nmax_pending: 64MB\n": {0, ""},
		"max_connections: 100\nmax_pending: 32MB\n": {3, "MaxPending: old="},
		"no_such_setting: 1\n":                      {1, "no_such_setting"},
	} {
		cmd := exec.CommandContext(t.Context(), filepath.Join(cluster.Binaries(t), "nats-server"), "-t", "-c", running, "--test_reload", write("next.conf", next))
		output, err := cmd.CombinedOutput()
		if err != nil && !errors.As(err, new(*exec.ExitError)) {
			t.Fatal(err)
		}
		if exit := cmd.ProcessState.ExitCode(); exit != want.exit || !strings.Contains(string(output), want.output) {
			t.Errorf("%q: exit code %d, and %s; want %d, and %q", next, exit, output, want.exit, want.output)
		}
	}
}

// A stream's metadata are plain JSON in its meta.inf, also after an update. If this fails, a stage no longer finds the level of a
// stopped cluster, and installs programs that cannot read its data.
func TestMetadataCanBeReadFromTheStore(t *testing.T) {
	s := start(t, 1, "")
	js, err := jetstream.New(s.connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	for _, level := range []string{"9", "10"} {
		config := jetstream.StreamConfig{Name: "users", Metadata: map[string]string{"unibus-layout": level}}
		if _, err := js.CreateOrUpdateStream(t.Context(), config); err != nil {
			t.Fatal(err)
		}
		stored, err := os.ReadFile(filepath.Join(s.dir, "store0", "jetstream", "BUS", "streams", "users", "meta.inf"))
		if err != nil || !regexp.MustCompile(`"unibus-layout": *"`+level+`"`).Match(stored) {
			t.Errorf("level %s is stored as %s: %v", level, stored, err)
		}
	}
}

// After the first ping of a login, a server tells the client its account. If this fails, the proxy lets no program in.
func TestLoginIsToldItsAccount(t *testing.T) {
	s := start(t, 1, "")
	conn, err := net.Dial("tcp", s.address(0))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(cluster.Patience))
	fmt.Fprint(conn, `CONNECT {"user":"small","pass":"small","protocol":1,"verbose":false}`+"\r\nPING\r\n")
	lines := bufio.NewScanner(conn)
	for lines.Scan() {
		var info struct {
			IsConnectInfo bool   `json:"connect_info"`
			Account       string `json:"remote_account"`
		}
		text, isInfo := strings.CutPrefix(lines.Text(), "INFO ")
		if !isInfo || json.Unmarshal([]byte(text), &info) != nil || !info.IsConnectInfo {
			continue
		}
		if info.Account != "SMALL" {
			t.Errorf("the login is told the account %q", info.Account)
		}
		return
	}
	t.Errorf("no INFO has followed the login: %v", lines.Err())
}
