package local

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
)

// This file tries an edit of nats.conf on one running server at a time, and rolls it back if a server fails with it. A
// rollback combines the previous nats.conf with the current accounts, shares and keys, so it never restores access.

// workingConfFile is the last nats.conf with which a node was healthy. It is in the node's directory.
const workingConfFile = "working-nats.conf"

// confEdit is the progress of an edit of nats.conf or local.conf within one command.
type confEdit struct {
	lastGoodByNode map[string]*string // the text that configure uses instead of nats.conf, for nodes that don't get the edit yet
	localConfNodes []string           // the nodes whose running server has yet to restart with an edited local.conf
	auditEntries   []string           // the edit's entries in state.Unaudited
	hasRestarted   bool               // a running server was restarted to try the edit
	failure        error              // why the edit was rolled back, or nil
}

func isConfChange(c applied.Change) bool { return c.Item.Kind() == applied.NATSConf }

// lastGoodNATSConfsIfEdited returns, by node name, the last nats.conf with which a node was healthy, for each node where
// that differs from the operator's current nats.conf.
func (c *Cluster) lastGoodNATSConfsIfEdited() map[string]*string {
	wanted, _ := userfile.ReadText(c.Path(nodeconf.CommonFile)) // the file is optional, and configure reports other errors
	outdated := map[string]*string{}
	for _, n := range c.LocalNodes() {
		if working, err := os.ReadFile(c.Path(n.Name, workingConfFile)); err == nil && !applied.AreSameSettings(string(working), string(wanted)) {
			outdated[n.Name] = new(string(working))
		}
	}
	return outdated
}

// saveWorkingConf records the nats.conf in a node's generated configuration as the last one with which the node was
// healthy.
func (c *Cluster) saveWorkingConf(node string) error {
	rendered, err := os.ReadFile(c.Path(node, "etc", nodeconf.CommonConf))
	if err != nil {
		return err
	}

	text := nodeconf.CommonText(rendered)
	if saved, err := os.ReadFile(c.Path(node, workingConfFile)); err == nil && string(saved) == text {
		return nil
	}
	return localfile.Replace(c.Path(node, workingConfFile), []byte(text), 0o600)
}

// ensureLastGoodNATSConfs records the current nats.conf as working for each running server that has no such record,
// because an earlier release started it. It skips a cluster that hasn't finished its first start, which has no
// profile.json yet.
func (c *Cluster) ensureLastGoodNATSConfs() (err error) {
	for _, n := range c.runningServers() {
		if !localfile.Exists(c.Path(n.Name, workingConfFile)) && localfile.Exists(c.Path("profile.json")) {
			err = errors.Join(err, c.saveWorkingConf(n.Name))
		}
	}
	return err
}

// revertUntriedNATSConf regenerates the configuration with the last working nats.conf, for each node that hasn't yet been
// healthy with the operator's edited one.
func (c *Cluster) revertUntriedNATSConf(ctx context.Context) error {
	if c.natsConfEdit.lastGoodByNode = c.lastGoodNATSConfsIfEdited(); len(c.natsConfEdit.lastGoodByNode) == 0 {
		return nil
	}
	return c.Configure(ctx)
}

// holdBackConfEditOnRunning makes the running servers keep their last working nats.conf, so that an edit can be tried
// on them one at a time later. A stopped server starts with the edit, which may be what repairs it.
//
// repaired lists the nodes on which the edit removes a critical finding, which may be why the cluster doesn't work.
// Those nodes get the edit immediately, and are never rolled back to their previous file.
func (c *Cluster) holdBackConfEditOnRunning(ctx context.Context, repaired []string) error {
	for _, node := range repaired {
		if err := c.saveWorkingConf(node); err != nil {
			return err
		}
	}

	c.natsConfEdit.lastGoodByNode = c.lastGoodNATSConfsIfEdited() // configure uses these texts instead of the edited nats.conf
	maps.DeleteFunc(c.natsConfEdit.lastGoodByNode, func(node string, _ *string) bool { return !c.isRunning(node, NATSServer) })
	if len(c.natsConfEdit.lastGoodByNode) == 0 {
		return nil
	}
	return c.Configure(ctx)
}

// withdrawConfEdit cleans up after an edit of nats.conf has failed. Nodes that already ran well with the edit keep it.
// The others get their last working nats.conf back.
func (c *Cluster) withdrawConfEdit(ctx context.Context) error {
	// Regenerate the files. That also lists the reverted nodes in lastGoodByNode. If there are none, nothing has
	// changed, and there is nothing to save.
	if err := c.revertUntriedNATSConf(ctx); err != nil || len(c.natsConfEdit.lastGoodByNode) == 0 {
		return err
	}

	// If all nodes were reverted, the edit never took effect. Remove it from the changes that are waiting to be written
	// to the audit log.
	if len(c.natsConfEdit.lastGoodByNode) == len(c.LocalNodes()) {
		c.state.Unaudited = slices.DeleteFunc(c.state.Unaudited, func(text string) bool { return slices.Contains(c.natsConfEdit.auditEntries, text) })
	}
	return c.saveState()
}

// waitHealthyAndRollOutConf waits until the cluster is healthy, and then restarts the servers that were held back from an edit of
// nats.conf or local.conf, one at a time, with that edit. If a server fails and is rolled back successfully, it stops, sets
// c.natsConfEdit.failure and returns nil. The caller must not hold the cluster's lock.
func (c *Cluster) waitHealthyAndRollOutConf(ctx context.Context) error {
	var upToDate, heldBack []string
	for _, n := range c.LocalNodes() {
		if c.natsConfEdit.lastGoodByNode[n.Name] == nil && !slices.Contains(c.natsConfEdit.localConfNodes, n.Name) {
			upToDate = append(upToDate, n.Name)
		} else {
			heldBack = append(heldBack, n.Name)
		}
	}

	err := c.verifyConfOrRollBack(ctx, upToDate...)
	for _, node := range heldBack {
		if err != nil || c.natsConfEdit.failure != nil {
			break
		}

		// The health check skips a node that its disk or clock check has kept from starting. Don't risk losing a second
		// node to an edited local.conf, which can't be rolled back.
		hasLocalConfEdit := slices.Contains(c.natsConfEdit.localConfNodes, node)
		if hasLocalConfEdit && len(c.runningServers()) < len(c.LocalNodes()) {
			c.WarnAlways("the server of %s keeps its previous local.conf while another server is stopped", node)
			continue
		}

		c.warnOfEmptiedStreams(ctx, node)
		c.Infof("Restarting the server of %s with the edited settings.", node)
		c.natsConfEdit.hasRestarted = true
		delete(c.natsConfEdit.lastGoodByNode, node)
		if err = c.restartServersAfter(ctx, func() error { return c.Configure(ctx) }, node); err == nil {
			err = c.verifyConfOrRollBack(ctx, node)
		}
		if err != nil && hasLocalConfEdit {
			return c.localConfFailure(node, c.explainFailure(err, node))
		}
	}
	return err
}

// verifyConfOrRollBack waits until the cluster is healthy, and then records the named nodes' nats.conf as working. If
// it doesn't become healthy, the nodes that were trying an edit of nats.conf are restarted with their previous one.
// After a successful rollback, it sets c.natsConfEdit.failure and returns nil.
func (c *Cluster) verifyConfOrRollBack(ctx context.Context, nodeNames ...string) (err error) {
	healthErr := c.waitHealthy(ctx)
	if healthErr == nil {
		// Skip nodes that the disk or clock check kept from starting, because they haven't tried their nats.conf.
		for _, node := range slices.DeleteFunc(nodeNames, c.wasStartRefused) {
			err = errors.Join(err, c.saveWorkingConf(node))
		}
		return err
	}

	// If none of these nodes was trying an edit, there is nothing to roll back.
	outdated := c.lastGoodNATSConfsIfEdited()
	if nodeNames = slices.DeleteFunc(nodeNames, func(node string) bool { return outdated[node] == nil }); len(nodeNames) == 0 {
		return healthErr
	}

	healthErr = c.explainFailure(healthErr, nodeNames...)
	c.Infof("Restoring the previous nats.conf on %s.", strings.Join(nodeNames, ", "))
	if err = c.restartServersAfter(context.WithoutCancel(ctx), func() error { return c.withdrawConfEdit(ctx) }, nodeNames...); err == nil {
		err = c.waitHealthy(ctx)
	}
	if err != nil {
		return fmt.Errorf("the edited nats.conf failed: %w. The rollback did not finish: %w", healthErr, err)
	}

	c.natsConfEdit.failure = bus.E(bus.Invalid, "the edited nats.conf failed: %w. The previous one was restored, and the cluster is healthy", healthErr).
		WithHint("correct %s, and run the command again", c.Path(nodeconf.CommonFile))
	return nil
}

// explainFailure adds the errors in the named servers' logs to healthErr.
func (c *Cluster) explainFailure(healthErr error, nodeNames ...string) error {
	for _, node := range nodeNames {
		findFailure := func(lines int) string {
			return serverlog.FindFailure(strings.Split(proc.LastLines(c.logFile(node, NATSServer), lines), "\n"))
		}
		if c.isRunning(node, NATSServer) {
			if message := findFailure(50); message != "" { // a running server keeps logging after the error
				healthErr = fmt.Errorf("%w (server log of %s: %s)", healthErr, node, message)
			}
		} else if message := findFailure(2); message != "" { // an exited server's error is at the end of its log
			healthErr = fmt.Errorf("nats-server of %s exited (server log: %s)", node, message)
		}
	}
	return healthErr
}

// restartServersAfter takes the cluster's lock, calls render to regenerate the configuration, and then restarts the
// nats-server of each named node. It also starts any other service that isn't running.
func (c *Cluster) restartServersAfter(ctx context.Context, render func() error, names ...string) error {
	return c.withLock(ctx, func() error {
		if err := render(); err != nil {
			return err
		}

		for _, node := range names {
			if err := c.stop(ctx, []string{processKey(node, NATSServer)}); err != nil {
				return err
			}
			if err := c.start(node, NATSServer); err != nil {
				return err
			}
		}

		_, err := c.startMissing(ctx, false /* isBrandNew */) // a service may have exited while its server was down
		return errors.Join(err, c.writeDescription())         // refresh cluster.json and the env file
	})
}
