// Unibus-local runs a cluster of three nodes on this machine, with real processes.
// make up, make down and make status call it.
//
// Exit codes: 0 done (status: everything is healthy), 1 failed, 2 usage, 3 not
// healthy, 130 interrupted.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
)

const usage = `usage: unibus-local up|down|status|render|kill NODE|empty NODE|server stop|server start

  up       start what is not running, wait until it is healthy, make the first admin
  down     stop everything that up started
  status   show every process; exit 0 if all are healthy, else 3
  render   write keys, certificates and configuration only
  kill     end all processes of n1, n2 or n3 as a power cut would; up starts them again
  empty    stop a node, remove what its nats-server has stored, and start it again
  replace  NODE STREAM: restart a node, and have it set one replica aside
  clear    NODE STREAM: delete what a node keeps about a repaired replica
  server   what up gives to memberships as UNIBUS_STOP_SERVER: stop the nats-server of the
           node in UNIBUS_NODE, or start it again if its store takes writes

UNIBUS_RUN_DIR      directory of the cluster (default: .run)
UNIBUS_PORT_OFFSET  moves every port: 0, 100, ... 900 (default: where the cluster was before, else 0)
`

// errUsage and errUnhealthy select the exit codes 2 and 3.
var (
	errUsage     = errors.New("usage")
	errUnhealthy = errors.New("not healthy")
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	os.Exit(exitCode(ctx, run(ctx, os.Args[1:], os.Getenv, os.Stdout, os.Stderr), os.Stderr))
}

func exitCode(ctx context.Context, err error, errw io.Writer) int {
	switch {
	case err == nil:
		return 0
	case ctx.Err() != nil:
		fmt.Fprintln(errw, "unibus-local: interrupted; make down stops what was started")
		return 130
	case errors.Is(err, errUnhealthy):
		return 3
	}
	fmt.Fprintln(errw, "unibus-local:", err)
	if errors.Is(err, errUsage) {
		return 2
	}
	return 1
}

func run(ctx context.Context, args []string, getenv func(string) string, out, errw io.Writer) error {
	if len(args) == 1 && (args[0] == "-h" || args[0] == "--help" || args[0] == "help") {
		_, err := io.WriteString(out, usage)
		return err
	}
	operands := map[string]int{"kill": 1, "empty": 1, "server": 1, "replace": 2, "clear": 2}
	if len(args) == 0 || len(args) != 1+operands[args[0]] {
		return fmt.Errorf("%w: unibus-local up|down|status|render|kill NODE|empty NODE", errUsage)
	}
	l, err := newLocal(getenv, out, errw)
	if err != nil {
		return err
	}
	switch args[0] {
	case "up":
		return l.withLock(func() error { return l.up(ctx) })
	case "down":
		return l.withLock(func() error { return l.down(ctx) })
	case "status":
		return l.status(ctx)
	case "render":
		return l.withLock(func() error { l.keepPorts(); return l.layout.Prepare(ctx) })
	case "server":
		if err := l.loadState(); err != nil || args[1] == "start" && len(l.state.Halted) == 0 {
			return err // a membership service calls this every few seconds, and must not delay the command up
		}
		return l.withLock(func() error { return l.controlServer(ctx, getenv("UNIBUS_NODE"), args[1]) })
	case "kill":
		return l.withLock(func() error { return l.kill(ctx, args[1]) })
	case "empty":
		return l.withLock(func() error { return l.emptyStore(ctx, args[1]) })
	case "replace":
		return l.withLock(func() error { return l.replaceReplica(ctx, args[1], args[2]) })
	case "clear":
		return l.storeCommand(args[1], "clear", args[2])
	}
	return fmt.Errorf("%w: unknown command %q, not one of up, down, status, render, kill, empty", errUsage, args[0])
}

// newLocal returns the cluster in the directory and on the ports that the environment
// names. Its binaries are in the directory of this program.
func newLocal(getenv func(string) string, out, errw io.Writer) (*localCluster, error) {
	dir := getenv("UNIBUS_RUN_DIR")
	if dir == "" {
		dir = ".run"
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	ports, err := portsFrom(getenv)
	if err != nil {
		return nil, err
	}
	l := openLocal(dir, filepath.Dir(self), ports, out, errw)
	l.portsFromEnv = getenv("UNIBUS_PORT_BASE") != "" || getenv("UNIBUS_PORT_OFFSET") != ""
	return l, nil
}

// portOffset reads UNIBUS_PORT_OFFSET. Steps of 100 keep the ports of two clusters
// apart. Beyond 900 the ports of different listeners would overlap.
func portOffset(s string) (int, error) {
	if s == "" {
		return 0, nil
	}
	offset, err := strconv.Atoi(s)
	if err != nil || offset < 0 || offset > 900 || offset%100 != 0 {
		return 0, fmt.Errorf("%w: UNIBUS_PORT_OFFSET=%s is not one of 0, 100, 200, ... 900", errUsage, s)
	}
	return offset, nil
}
