package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

const (
	healthyTimeout = 3 * time.Minute // the services' own bootstrap budget is 120 s
	stopTimeout    = 15 * time.Second
)

// up starts services that do not run, and restarts those whose binary or configuration
// has changed. It leaves the others alone.
func (l *localCluster) up(ctx context.Context) error {
	l.keepPorts()
	l.logf("keys, certificates and configuration in %s", l.layout.Dir)
	if err := l.layout.Prepare(ctx); err != nil {
		return err
	}
	l.state.Ports = l.layout.Ports
	if err := l.stopStale(ctx); err != nil {
		return err
	}
	started, err := l.startMissing()
	if err := errors.Join(err, l.writeDescription()); err != nil {
		return err
	}
	if err := l.waitHealthy(ctx); err != nil {
		return err
	}
	bootstrapped, err := l.bootstrap(ctx)
	if err != nil {
		return err
	}
	if started == 0 && !bootstrapped {
		l.logf("nothing to do: all processes run, are healthy and current")
	}
	profile, err := l.registerProfile(os.Getenv)
	if err != nil {
		return err
	}
	l.printSummary(profile)
	return nil
}

// keepPorts keeps the cluster on its ports, unless the environment names others. Another
// shell may not have the variables with which the cluster was started.
func (l *localCluster) keepPorts() {
	if l.state.Ports != nil && !l.portsFromEnv {
		l.layout.Ports = l.state.Ports
	}
}

// stopStale stops running services whose binary or configuration changed.
func (l *localCluster) stopStale(ctx context.Context) error {
	var stale []string
	for _, s := range cluster.Services() {
		for i := 1; i <= nodeCount; i++ {
			digest, err := l.layout.Digest(i, s)
			if err != nil {
				return err
			}
			if p := l.runningProcess(i, s); p != nil && p.Digest != digest {
				l.logf("stop %s: its binary or configuration changed", processKey(i, s))
				stale = append(stale, processKey(i, s))
			}
		}
	}
	return l.stop(ctx, stale)
}

// startMissing starts every service that does not run and returns their number.
func (l *localCluster) startMissing() (started int, err error) {
	if err := l.checkPortsFree(); err != nil {
		return 0, err
	}
	for _, s := range cluster.Services() {
		for i := 1; i <= nodeCount; i++ {
			if l.runningProcess(i, s) != nil {
				continue
			}
			if err := l.start(i, s); err != nil {
				return started, err
			}
			started++
		}
	}
	return started, nil
}

func (l *localCluster) start(i int, s cluster.Service) error {
	cmd, err := l.layout.Command(i, s)
	if err != nil {
		return err
	}
	digest, err := l.layout.Digest(i, s)
	if err != nil {
		return err
	}
	if s == cluster.NATS {
		l.checkStore(i)
	}
	p, err := cluster.Launch(cmd)
	if err != nil {
		return err
	}
	l.logf("start %-14s pid %d", processKey(i, s), p.PID)
	l.state.Processes[processKey(i, s)] = &process{Process: p, Digest: digest}
	l.state.Halted = slices.DeleteFunc(l.state.Halted, func(k string) bool { return k == processKey(i, s) })
	return errors.Join(l.watchStore(i, s), l.saveState())
}

// checkPortsFree checks all ports before anything is started, so that a port conflict cannot leave a partial
// cluster.
func (l *localCluster) checkPortsFree() error {
	for i := 1; i <= nodeCount; i++ {
		for _, s := range cluster.Services() {
			if l.runningProcess(i, s) != nil {
				continue
			}
			for _, port := range l.layout.Ports[i-1].ForService(s) {
				if !cluster.PortFree(port) {
					return fmt.Errorf("port %d (%s of n%d) is taken by another program: stop it, or move this cluster: UNIBUS_PORT_OFFSET=100 make up", port, s, i)
				}
			}
		}
	}
	return nil
}

func (l *localCluster) waitHealthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, healthyTimeout, fmt.Errorf("not healthy after %s", healthyTimeout))
	defer cancel()
	l.logf("wait until all nodes are healthy")
	lastMessage := ""
	var died error
	err := cluster.Poll(ctx, func(ctx context.Context) error {
		if died = l.checkNoneExited(); died != nil {
			return nil
		}
		err := l.checkHealth(ctx)
		if err != nil && err.Error() != lastMessage && ctx.Err() == nil {
			lastMessage = err.Error()
			l.logf("  %s", lastMessage)
		}
		return err
	})
	return errors.Join(died, err)
}

// checkNoneExited returns an error if a process has ended by itself, with the end of its log.
func (l *localCluster) checkNoneExited() error {
	for _, s := range cluster.Services() {
		for i := 1; i <= nodeCount; i++ {
			if l.runningProcess(i, s) == nil {
				log := l.layout.LogFile(i, s)
				return fmt.Errorf("%s ended, the last lines of %s are:\n%s", processKey(i, s), log, cluster.Tail(log, 5))
			}
		}
	}
	return nil
}

func (l *localCluster) checkHealth(ctx context.Context) error {
	for i := 1; i <= nodeCount; i++ {
		for _, s := range cluster.Services() {
			if err := l.serviceHealthy(ctx, i, s); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *localCluster) serviceHealthy(ctx context.Context, i int, s cluster.Service) error {
	switch s {
	case cluster.NATS:
		return l.layout.NATSHealthy(ctx, i)
	case cluster.Authcallout:
		return l.layout.CalloutReady(ctx, i)
	default:
		return l.layout.Healthy(ctx, i)
	}
}

// bootstrap makes the first admin, and reports whether there was none yet.
func (l *localCluster) bootstrap(ctx context.Context) (bool, error) {
	if _, err := os.Stat(l.adminSeedPath()); errors.Is(err, fs.ErrNotExist) {
		if out, err := l.unibusctl(ctx, "identity", "new", "--out", l.adminSeedPath()); err != nil {
			return false, fmt.Errorf("make the first admin's identity: %w: %s", err, out)
		}
	}
	pub, err := publicKey(l.adminSeedPath())
	if err != nil {
		return false, err
	}
	out, err := l.unibusctl(ctx, "--direct", "bootstrap", "--handle", "admin", "--sign-pub", pub)
	switch {
	case err == nil:
		l.logf("first admin: %s", pub)
		return true, nil
	case strings.Contains(out, "already bootstrapped"):
		return false, nil
	}
	return false, fmt.Errorf("register the first admin: %w: %s", err, out)
}

func publicKey(seedFile string) (string, error) {
	seed, err := os.ReadFile(seedFile)
	if err != nil {
		return "", err
	}
	pair, err := nkeys.FromSeed(bytes.TrimSpace(seed))
	if err != nil {
		return "", fmt.Errorf("%s: %w", seedFile, err)
	}
	defer pair.Wipe()
	return pair.PublicKey()
}

func (l *localCluster) unibusctl(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(l.layout.Bin, "unibusctl"), args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + l.layout.Dir}
	for k, v := range l.layout.CLIEnv(l.adminSeedPath()) {
		cmd.Env = append(cmd.Env, k+"="+v)
	}
	out, err := cmd.CombinedOutput()
	return string(bytes.TrimSpace(out)), err
}

func (l *localCluster) printSummary(profile string) {
	choose := ""
	if client.SelectedProfile(os.Getenv) != profile {
		choose = "\n  export UNIBUS_PROFILE=" + profile + "     in this shell be its first admin, not who you are otherwise"
	}
	fmt.Fprintf(l.errw, `
The cluster is up: three nodes, clients at %s.
%s
  bin/unibusctl cluster status    what the cluster says about itself
  make status | make down         its processes
`, l.layout.URLs(l.layout.NATSURL), choose)
}

// down stops every started process. It stops the services first, so that they can
// release their leases while the nats-servers still run.
func (l *localCluster) down(ctx context.Context) error {
	var services, servers []string
	for k := range l.state.Processes {
		if strings.HasSuffix(k, "/"+string(cluster.NATS)) {
			servers = append(servers, k)
		} else {
			services = append(services, k)
		}
	}
	if len(services)+len(servers) == 0 {
		l.logf("nothing is running")
		return nil
	}
	if err := errors.Join(l.stop(ctx, services), l.stop(ctx, servers)); err != nil {
		return err
	}
	l.logf("stopped; the data stays in %s", l.layout.Dir)
	l.layout.Ports = l.state.Ports
	return l.writeDescription()
}

// stop ends processes with SIGTERM, and after 15 s with SIGKILL. It removes them from
// the state only when they have ended.
func (l *localCluster) stop(ctx context.Context, keys []string) error {
	slices.Sort(keys)
	if err := l.signal(keys, syscall.SIGTERM, syscall.SIGCONT); err != nil { // a paused process must continue to receive it
		return err
	}
	term, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if l.waitExited(term, keys) != nil {
		if err := l.signal(keys, syscall.SIGKILL); err != nil {
			return err
		}
		kill, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		if err := l.waitExited(kill, keys); err != nil {
			return err
		}
	}
	for _, k := range keys {
		delete(l.state.Processes, k)
	}
	for i := 1; i <= nodeCount; i++ {
		if slices.Contains(keys, processKey(i, cluster.NATS)) {
			l.checkStore(i, "--thorough=0")
		}
	}
	return l.saveState()
}

// kill ends every process of one node with SIGKILL, for demonstrations. It returns an
// error if none is running.
func (l *localCluster) kill(ctx context.Context, node string) error {
	var running []string
	for i := 1; i <= nodeCount; i++ {
		for _, s := range cluster.Services() {
			if l.layout.Node(i) == node && l.runningProcess(i, s) != nil {
				running = append(running, processKey(i, s))
			}
		}
	}
	if len(running) == 0 {
		return fmt.Errorf("nothing of node %q is running: it is one of n1 to n%d, see unibus-local status", node, nodeCount)
	}
	if err := l.signal(running, syscall.SIGKILL); err != nil {
		return err
	}
	for _, k := range running {
		l.logf("kill -9 %-14s pid %d", k, l.state.Processes[k].PID)
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if err := l.waitExited(ctx, running); err != nil {
		return err
	}
	l.stopWatch(l.nodeNumber(node))
	l.layout.Ports = l.state.Ports
	return l.writeDescription()
}

// emptyStore stops a node, the services first, and starts it with an empty store. It moves
// the old store away in one step before deleting it, so that the server never starts
// with a part of it.
func (l *localCluster) emptyStore(ctx context.Context, node string) error {
	i, err := l.stopNode(ctx, node)
	if err != nil {
		return err
	}
	damaged := filepath.Join(l.layout.StoreDir(i), "damaged")
	if err := os.RemoveAll(damaged); err != nil {
		return err
	}
	if err := os.Rename(filepath.Join(l.layout.StoreDir(i), "jetstream"), damaged); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := l.startNode(i); err != nil {
		return err
	}
	return os.RemoveAll(damaged)
}

// nodeNumber returns the number of a node, or 0.
func (l *localCluster) nodeNumber(node string) int {
	for n := range nodeCount {
		if l.layout.Node(n+1) == node {
			return n + 1
		}
	}
	return 0
}

// stopNode stops a node, the services first, and returns its number.
func (l *localCluster) stopNode(ctx context.Context, node string) (int, error) {
	i := l.nodeNumber(node)
	if i == 0 || l.state.Ports == nil {
		return 0, fmt.Errorf("no node %q was started here: see unibus-local status", node)
	}
	l.layout.Ports = l.state.Ports
	for _, stop := range [][]cluster.Service{{cluster.Membership, cluster.Authcallout}, {cluster.NATS}} {
		var running []string
		for _, s := range stop {
			if l.state.Processes[processKey(i, s)] != nil {
				running = append(running, processKey(i, s))
			}
		}
		if err := l.stop(ctx, running); err != nil {
			return 0, err
		}
	}
	return i, nil
}

func (l *localCluster) startNode(i int) error {
	for _, s := range cluster.Services() {
		if err := l.start(i, s); err != nil {
			return err
		}
	}
	return l.writeDescription()
}

func (l *localCluster) signal(keys []string, signals ...syscall.Signal) error {
	for _, k := range keys {
		for _, sig := range signals {
			if err := l.state.Processes[k].Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
				return fmt.Errorf("%s to %s: %w", sig, k, err)
			}
		}
	}
	return nil
}

func (l *localCluster) waitExited(ctx context.Context, keys []string) error {
	return cluster.Poll(ctx, func(context.Context) error {
		for _, k := range keys {
			if p := l.state.Processes[k]; p.Alive() {
				return fmt.Errorf("%s (pid %d) still runs", k, p.PID)
			}
		}
		return nil
	})
}

// status shows every process and asks each for its health.
func (l *localCluster) status(ctx context.Context) error {
	if err := l.loadState(); err != nil {
		return err
	}
	if l.state.Ports != nil {
		l.layout.Ports = l.state.Ports // the ports on which it runs, not those that the environment names now
	}
	table := tabwriter.NewWriter(l.out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NODE\tSERVICE\tPID\tPORT\tSTATE")
	healthy := true
	for i := 1; i <= nodeCount; i++ {
		for _, s := range cluster.Services() {
			pid, state := "-", "not running"
			if p := l.runningProcess(i, s); p != nil {
				pid, state = fmt.Sprint(p.PID), "healthy"
				if err := l.serviceHealthy(ctx, i, s); err != nil {
					state = err.Error()
				}
			}
			healthy = healthy && state == "healthy"
			fmt.Fprintf(table, "n%d\t%s\t%s\t%d\t%s\n", i, s, pid, l.layout.Ports[i-1].ForService(s)[0], state)
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if !healthy {
		l.logf("not healthy: make up starts what is missing")
		return errUnhealthy
	}
	return nil
}

func (l *localCluster) logf(format string, args ...any) {
	fmt.Fprintf(l.errw, format+"\n", args...)
}
