package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file tries an edit of nats.conf on one running server at a time, and rolls it back if a server fails with it. A rollback
// renders the current accounts, shares and keys with the previous nats.conf, so it never restores access.

// workingConfFile is the last nats.conf with which a node was healthy. It is in the node's directory.
const workingConfFile = "working-nats.conf"

// confEdit is the progress of an edit of nats.conf within one command.
type confEdit struct {
	held    map[string]*string // by node: what configure renders in place of nats.conf
	audited []string           // the edit's entries in state.Unaudited
	isTried bool               // a running server was restarted for it
	failure error              // why it was rolled back
}

func isConfChange(c applied.Change) bool { return c.Item.Kind() == applied.NATSConf }

// outdatedConfs returns the working nats.conf of each node for which the operator's file is an edit.
func (c *Cluster) outdatedConfs() map[string]*string {
	wanted, _ := bus.ReadText(c.path(nodeconf.CommonFile)) // it is optional, and configure reports other errors
	outdated := map[string]*string{}
	for _, n := range c.localNodes() {
		if working, err := os.ReadFile(c.path(n.Name, workingConfFile)); err == nil && !applied.AreSameSettings(string(working), string(wanted)) {
			outdated[n.Name] = new(string(working))
		}
	}
	return outdated
}

func (c *Cluster) saveWorkingConf(node string) error {
	rendered, err := os.ReadFile(c.path(node, "etc", nodeconf.CommonConf))
	if err != nil {
		return err
	}
	text := nodeconf.CommonText(rendered)
	if saved, err := os.ReadFile(c.path(node, workingConfFile)); err == nil && string(saved) == text {
		return nil
	}
	return term.WriteFile(c.path(node, workingConfFile), []byte(text), 0o600, true)
}

// adoptRunningConfs saves the working nats.conf of servers that an earlier release has started.
func (c *Cluster) adoptRunningConfs() (err error) {
	for _, n := range c.runningServers() {
		if !term.Exists(c.path(n.Name, workingConfFile)) && term.Exists(c.path("profile.json")) {
			err = errors.Join(err, c.saveWorkingConf(n.Name))
		}
	}
	return err
}

// holdConf renders the working nats.conf again for the nodes that have not yet been healthy with the edit.
func (c *Cluster) holdConf() error {
	if c.natsConfEdit.held = c.outdatedConfs(); len(c.natsConfEdit.held) == 0 {
		return nil
	}
	return c.configure()
}

// holdConfOfRunning is holdConf for running servers. A stopped one starts with the edit, which may be what repairs it.
func (c *Cluster) holdConfOfRunning(ctx context.Context) error {
	c.natsConfEdit.held = map[string]*string{}
	var keys []string
	for node, working := range c.outdatedConfs() {
		if c.isRunning(node, natsServer) {
			c.natsConfEdit.held[node] = working
			keys = append(keys, processKey(node, natsServer))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	if err := c.checkServersCanRestart(ctx, keys); err != nil {
		return err
	}
	return c.configure()
}

// withdrawConf takes a rejected edit out of the nodes' files and out of the pending audit entries.
func (c *Cluster) withdrawConf() error {
	if err := c.holdConf(); err != nil || len(c.natsConfEdit.held) == 0 {
		return err
	}
	if len(c.natsConfEdit.held) == len(c.localNodes()) {
		c.state.Unaudited = slices.DeleteFunc(c.state.Unaudited, func(text string) bool { return slices.Contains(c.natsConfEdit.audited, text) })
	}
	return c.saveState()
}

// rollOutConf waits until the cluster is healthy, and then gives the held nodes the edit. After a successful rollback it returns nil,
// and sets c.edit.failure. The caller must not hold the lock.
func (c *Cluster) rollOutConf(ctx context.Context) error {
	var started, held []string
	for _, n := range c.localNodes() {
		if c.natsConfEdit.held[n.Name] == nil {
			started = append(started, n.Name)
		} else {
			held = append(held, n.Name)
		}
	}
	err := c.confirmConf(ctx, started...)
	for _, node := range held {
		if err != nil || c.natsConfEdit.failure != nil {
			break
		}
		c.Infof("Restarting the server of %s with the edited nats.conf.", node)
		c.natsConfEdit.isTried = true
		delete(c.natsConfEdit.held, node)
		if err = c.restartServersAfter(ctx, c.configure, node); err == nil {
			err = c.confirmConf(ctx, node)
		}
	}
	return err
}

// confirmConf waits until the cluster is healthy with the files that these nodes were started with, or else rolls their edit back.
func (c *Cluster) confirmConf(ctx context.Context, names ...string) (err error) {
	cause := c.waitHealthy(ctx)
	if cause == nil {
		for _, node := range slices.DeleteFunc(names, c.wasStartRefused) {
			err = errors.Join(err, c.saveWorkingConf(node))
		}
		return err
	}
	outdated := c.outdatedConfs()
	if names = slices.DeleteFunc(names, func(node string) bool { return outdated[node] == nil }); len(names) == 0 {
		return cause
	}
	for _, node := range names {
		findFailure := func(lines int) string {
			return serverlog.FindFailure(strings.Split(lastLines(c.logFile(node, natsServer), lines), "\n"))
		}
		if c.isRunning(node, natsServer) {
			if message := findFailure(50); message != "" { // a running server keeps logging after the error
				cause = fmt.Errorf("%w (server log of %s: %s)", cause, node, message)
			}
		} else if message := findFailure(2); message != "" {
			cause = fmt.Errorf("nats-server of %s exited (server log: %s)", node, message)
		}
	}
	c.Infof("Restoring the previous nats.conf on %s.", strings.Join(names, ", "))
	if err = c.restartServersAfter(context.WithoutCancel(ctx), c.withdrawConf, names...); err == nil {
		err = c.waitHealthy(ctx)
	}
	if err != nil {
		return fmt.Errorf("the edited nats.conf failed: %w. The rollback did not finish: %w", cause, err)
	}
	c.natsConfEdit.failure = bus.E(bus.Invalid, "the edited nats.conf failed: %w. The previous one was restored, and the cluster is healthy", cause).
		WithHint("correct %s, and run the command again", c.path(nodeconf.CommonFile))
	return nil
}

// restartServersAfter calls render, and restarts the servers of these nodes.
func (c *Cluster) restartServersAfter(ctx context.Context, render func() error, names ...string) error {
	return c.withLock(ctx, func() error {
		if err := render(); err != nil {
			return err
		}
		for _, node := range names {
			if err := c.stop(ctx, []string{processKey(node, natsServer)}); err != nil {
				return err
			}
			if err := c.start(node, natsServer); err != nil {
				return err
			}
		}
		_, err := c.startMissing(ctx) // a service may have given up on its server
		return errors.Join(err, c.writeDescription())
	})
}
