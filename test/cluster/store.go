package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// StoreCheck is the process that checks a node's JetStream store for corruption. It isn't listed in Services, because
// it starts and stops with nats-server.
const StoreCheck Service = "store"

// catchUpRun names the log of the catch-up runs. They don't share the store check's log, which is empty on a healthy node.
const catchUpRun Service = "catch-up"

// StoreDir returns the store_dir of the nats-server of node i.
func (l *Layout) StoreDir(i int) string { return filepath.Join(l.NodeDir(i), "state", "jetstream") }

// StoreReport returns the file to which node i's store check writes its report.
func (l *Layout) StoreReport(i int) string { return filepath.Join(l.NodeDir(i), "store-report.json") }

// StoreCommand returns "unibus-membership store VERB" for node i, as the units run it.
func (l *Layout) StoreCommand(i int, verb string, args ...string) (Command, error) {
	path, err := filepath.EvalSymlinks(filepath.Join(l.Bin, binaryNames[Membership]))
	return Command{
		Path: path, Args: append([]string{"store", verb, "--dir", l.StoreDir(i), "--report", l.StoreReport(i)}, args...),
		Env: baseEnv(l.NodeDir(i)), Log: l.LogFile(i, StoreCheck),
	}, err
}

// Run runs c and waits for it to exit. An error includes the last line of its log.
func (c Command) Run() error {
	cmd, err := c.start(nil)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(c.Path), err, Tail(c.Log, 1))
	}
	return nil
}

// storeCommand is like StoreCommand, but applies the test's overrides for the membership service's binary and
// environment.
func (c *Cluster) storeCommand(i int, verb string, args ...string) (Command, error) {
	cmd, err := c.StoreCommand(i, verb, args...)
	return c.applyOverrides(procKey{i, Membership}, cmd), err
}

// checkStore checks the store of node i's stopped server, and records how long that took. As in the systemd unit, a
// failure is only logged. Older releases don't have this command.
func (c *Cluster) checkStore(i int, args ...string) {
	if cmd, err := c.storeCommand(i, "check", args...); err == nil {
		began := time.Now()
		_ = cmd.Run()
		c.storeCheckTimes.Store(i, time.Since(began))
	}
}

// catchUp makes the catch-up run for node i's stopped server, with the binary and environment of server, the command
// that starts next. A failure is only logged. Older releases don't have this command.
func (c *Cluster) catchUp(i int, server Command) {
	cmd, err := c.storeCommand(i, "catch-up", "--server", server.Path)
	if err != nil {
		return
	}
	cmd.Env, cmd.Log = append(cmd.Env, server.Env...), c.LogFile(i, catchUpRun)

	// In production, "store admit" has created this directory.
	recordsDir := filepath.Join(c.NodeDir(i), "disk")
	_ = os.MkdirAll(recordsDir, 0o700)

	if proc, err := c.spawner.start(cmd, c.network, i); err == nil {
		<-proc.exited
	}

	// The real server has a guard only under Supervise. If the lock file of the run's guard stayed, the node would warn
	// that its guard has exited.
	_ = os.Remove(filepath.Join(recordsDir, "clock-guard.lock"))
}

// TurnOffCatchUp makes all nodes start without a catch-up run from now on, like CATCH_UP=off in nodes.env. Rendering
// the configuration again, as SetAccounts does, turns the run back on.
func (c *Cluster) TurnOffCatchUp() {
	c.t.Helper()
	for _, i := range c.Nodes() {
		path := filepath.Join(c.Etc(i), "node.env")
		text, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, append(text, "CATCH_UP=off\n"...), 0o644)
		}
		if err != nil {
			c.t.Fatal(err)
		}
	}
}

// LastStoreCheck returns how long the most recent store check took while node i's server was stopped.
func (c *Cluster) LastStoreCheck(i int) time.Duration {
	stored, _ := c.storeCheckTimes.Load(i)
	took, _ := stored.(time.Duration)
	return took
}

// startStoreWatch starts the process that checks node i's store in the background. It does nothing if that process is
// already running, or if nats-server isn't.
func (c *Cluster) startStoreWatch(i int) error {
	if c.Alive(i, StoreCheck) || !c.Alive(i, NATS) {
		return nil
	}

	cmd, err := c.storeCommand(i, "watch")
	if err != nil {
		return err
	}
	_ = c.launch(procKey{i, StoreCheck}, cmd) // an older release lacks the command and exits at once
	return nil
}

func (c *Cluster) stopStoreWatch(i int) {
	if proc := c.proc(i, StoreCheck); proc != nil {
		_ = proc.Signal(syscall.SIGKILL)
		<-proc.exited
	}
}
