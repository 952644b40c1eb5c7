package external

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
)

// Site is a stock nats-server that runs in a directory of `token create --leaf`.
type Site struct {
	URL     string
	Log     string
	monitor string
	pidFile string
	t       testing.TB
}

// StartSite runs the configuration site.conf in dir, on free ports, until the test ends. It does not wait for the link.
func StartSite(t testing.TB, server, dir string) *Site {
	t.Helper()
	port := cluster.ReservePorts(t)
	s := &Site{URL: "nats://" + cluster.Loopback(port), monitor: "http://" + cluster.Loopback(port+1), t: t}
	s.pidFile = filepath.Join(t.TempDir(), "pid")
	s.Log = Start(t, "env", "-C", dir, server, "-c", "site.conf", "-p", strconv.Itoa(port), "-m", strconv.Itoa(port+1), "-P", s.pidFile)
	cluster.WaitReady(t, time.Minute, "the site's server", func() error {
		if lines := cluster.Tail(s.Log, 200); !strings.Contains(lines, "Server is ready") {
			return errors.New(lines)
		}
		return nil
	})
	return s
}

// EditSiteFile replaces a text in a file of a site's directory.
func EditSiteFile(t testing.TB, dir, name, old, replacement string) {
	t.Helper()
	path := filepath.Join(dir, name)
	text, err := os.ReadFile(path)
	if err != nil || !strings.Contains(string(text), old) {
		t.Fatalf("%s lacks %q: %v", path, old, err)
	}
	if err := os.WriteFile(path, []byte(strings.ReplaceAll(string(text), old, replacement)), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Connect opens a connection to the site that lasts until the test ends.
func (s *Site) Connect(options ...nats.Option) *nats.Conn {
	s.t.Helper()
	nc, err := nats.Connect(s.URL, append(options, nats.Timeout(time.Minute))...)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(nc.Close)
	return nc
}

// WaitForLink returns the name of the node to which the site is linked.
func (s *Site) WaitForLink() (node string) {
	s.t.Helper()
	cluster.WaitReady(s.t, time.Minute, "the site's link", func() error {
		_, body, err := cluster.Get(s.t.Context(), s.monitor+"/leafz")
		var leafz struct{ Leafs []struct{ Name string } }
		if err != nil || json.Unmarshal([]byte(body), &leafz) != nil || len(leafz.Leafs) == 0 {
			return errors.Join(err, fmt.Errorf("none: %s", cluster.Tail(s.Log, 3)))
		}
		node = leafz.Leafs[0].Name
		return nil
	})
	return node
}

// Freeze makes the site stop reading, as behind a link that has failed without a reset.
func (s *Site) Freeze() {
	s.t.Helper()
	s.Signal(syscall.SIGSTOP)
}

// Stop shuts the site's server down, and waits until it has closed its files.
func (s *Site) Stop() {
	s.t.Helper()
	s.Signal(syscall.SIGINT)
	cluster.WaitFor(s.t, time.Minute, "the site's server to stop", func() error {
		if lines := cluster.Tail(s.Log, 20); !strings.Contains(lines, "Server Exiting") {
			return errors.New(lines)
		}
		return nil
	})
}

// Signal sends a signal to the site's server.
func (s *Site) Signal(signal syscall.Signal) {
	s.t.Helper()
	pid, err := strconv.Atoi(strings.TrimSpace(cluster.Tail(s.pidFile, 1)))
	if err == nil {
		err = syscall.Kill(pid, signal)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}
