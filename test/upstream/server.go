// Package upstream tests the behaviour of nats-server and nats.go that unibus relies on, using plain servers of the version
// in tools.mk. Run it first when you upgrade either. Each test explains what would break in unibus if it failed.
//
// The report_*_test.go files reproduce nats-server bugs. Each is written as a bug report, with steps, expected and actual
// behaviour, and the location in the server's source. These tests pass for as long as the bug exists.
package upstream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// servers are bare nats-servers of one cluster. The account BUS has JetStream.
type servers struct {
	t    *testing.T
	dir  string
	base int
	cmds []*exec.Cmd
}

// monitorPorts is the offset of the monitoring ports, between those for clients and for routes.
const monitorPorts = 5

// start starts n servers. extra is appended to the configuration of each. $CERT in it is
// by-name for the first server, and by-address for the others. $STORE is its store_dir, and
// $MONITOR the address for its monitoring port.
func start(t *testing.T, n int, extra string) *servers {
	t.Helper()
	s := &servers{t: t, dir: t.TempDir(), base: cluster.ReservePorts(t)}
	program := filepath.Join(cluster.Binaries(t), "nats-server")
	var routes []string
	for i := range n {
		routes = append(routes, fmt.Sprintf("%q", "nats://"+s.address(10+i)))
	}
	for i := range n {
		cert := "by-address"
		if i == 0 {
			cert = "by-name"
		}
		s.configure(t, i, fmt.Sprintf(`server_name: s%d
listen: %q
jetstream { store_dir: %q }
accounts {
  SYS { users: [ { user: sys, password: sys } ] }
  BUS { jetstream: enabled, users: [ { user: bus, password: bus } ] }
  SMALL { jetstream: { max_file: 12MB }, users: [ { user: small, password: small } ] }
}
system_account: SYS
`, i, s.address(i), filepath.Join(s.dir, fmt.Sprint("store", i)))+strings.NewReplacer("$CERT", cert,
			"$MONITOR", fmt.Sprintf("%q", s.address(monitorPorts+i)), "$STORE", filepath.Join(s.dir, fmt.Sprint("store", i))).Replace(extra))
		if n > 1 {
			s.append(t, i, fmt.Sprintf("cluster { name: c, listen: %q, routes: [%s] }\n", s.address(10+i), strings.Join(routes, ", ")))
		}
		cmd := exec.CommandContext(t.Context(), program, "-c", s.config(i), "-l", filepath.Join(s.dir, fmt.Sprint("log", i)))
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
		s.cmds = append(s.cmds, cmd)
	}
	for i := range n {
		cluster.WaitReady(t, 20*time.Second, fmt.Sprintf("server %d", i), func() error {
			c, err := net.Dial("tcp", s.address(i))
			if err == nil {
				_ = c.Close()
			}
			return err
		})
	}
	return s
}

// createReplicatedStream creates a stream with three replicas. Nobody ever answers a request that was sent
// while the cluster had no leader, so it asks again soon.
func createReplicatedStream(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) (made jetstream.Stream) {
	t.Helper()
	config.Replicas = 3
	timeout := 500 * time.Millisecond
	cluster.WaitReady(t, time.Minute, "a stream with three replicas", func() (err error) {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		timeout += timeout / 4 // a slow machine needs longer for the answer
		made, err = js.CreateStream(ctx, config)
		return err
	})
	return made
}

func (s *servers) address(port int) string { return cluster.Loopback(s.base + port) }

func (s *servers) config(i int) string { return filepath.Join(s.dir, fmt.Sprintf("%d.conf", i)) }

func (s *servers) configure(t *testing.T, i int, text string) {
	t.Helper()
	if err := os.WriteFile(s.config(i), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (s *servers) append(t *testing.T, i int, text string) {
	t.Helper()
	was, err := os.ReadFile(s.config(i))
	if err != nil {
		t.Fatal(err)
	}
	s.configure(t, i, string(was)+text)
}

// connect connects a user, whose password is their name, to one server.
func (s *servers) connect(t *testing.T, i int, user string, more ...nats.Option) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect("nats://"+s.address(i), append([]nats.Option{nats.UserInfo(user, user)}, more...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

func (s *servers) js(i int) jetstream.JetStream {
	var js jetstream.JetStream
	cluster.WaitReady(s.t, time.Minute, "a server to listen", func() error {
		conn, err := net.Dial("tcp", s.address(i))
		if err != nil {
			return err
		}
		js, err = jetstream.New(s.connect(s.t, i, "bus"))
		return errors.Join(err, conn.Close())
	})
	return js
}

func (s *servers) stop(i int) {
	_ = s.cmds[i].Process.Signal(syscall.SIGTERM)
	kill := time.AfterFunc(20*time.Second, func() { _ = s.cmds[i].Process.Kill() })
	defer kill.Stop()
	_ = s.cmds[i].Wait()
}

func (s *servers) restart(i int) {
	cmd := exec.CommandContext(s.t.Context(), s.cmds[i].Path, s.cmds[i].Args[1:]...)
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	s.cmds[i] = cmd
}
