package local

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

func (c *Cluster) storeDir(node string) string { return c.path(node, "state", "jetstream") }

func (c *Cluster) storeReportFile(node string) string { return c.path(node, "store-report.json") }

func watcherKey(node string) string { return strings.TrimPrefix(node, "n") }

// storeCommand returns "unibus-membership store VERB" for a node, as the units run it.
func (c *Cluster) storeCommand(node, verb string, args ...string) (command, error) {
	err := c.findPrograms()
	if verb == "check" {
		args = append(args, "--server", c.programs[natsServer])
	}
	return command{
		path: c.programs[membership], home: c.path(node), log: c.logFile(node, storeCheck),
		args: append([]string{"store", verb, "--dir", c.storeDir(node), "--report", c.storeReportFile(node)}, args...),
	}, err
}

func (c *Cluster) runStoreCommand(node, verb string, args ...string) error {
	cmd, err := c.storeCommand(node, verb, args...)
	if err != nil {
		return err
	}
	return cmd.run()
}

// checkStore checks the store of a stopped server, which quarantines damaged replicas. As in the server's unit, a failure stops
// nothing.
func (c *Cluster) checkStore(node string, args ...string) {
	c.stopWatch(node)
	if err := c.runStoreCommand(node, "check", args...); err != nil {
		c.Infof("WARNING: cannot check the JetStream store of node %s: %v", node, err)
	}
}

// watchStore starts the background check of a node's store.
func (c *Cluster) watchStore(node string) {
	c.stopWatch(node) // its program may be an older one
	cmd, err := c.storeCommand(node, "watch")
	if err == nil {
		_, err = c.launchRecorded(node, storeCheck, cmd, "")
	}
	if err != nil {
		c.Infof("WARNING: cannot start the background check of the JetStream store on node %s: %v", node, err)
	}
}

// stopWatch ends the background check of a node's store, which may be killed at any time.
func (c *Cluster) stopWatch(node string) {
	_ = c.state.Watchers[watcherKey(node)].signal(syscall.SIGKILL)
}

// EmptyStore restarts a node with an empty store. It moves the old store away in one step before deleting it, so that the server
// never starts with a part of it.
func (c *Cluster) EmptyStore(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
			return err
		}
		damaged := filepath.Join(c.storeDir(node), "damaged")
		if err := os.RemoveAll(damaged); err != nil {
			return err
		}
		if err := os.Rename(filepath.Join(c.storeDir(node), "jetstream"), damaged); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := c.startNode(node); err != nil {
			return err
		}
		return os.RemoveAll(damaged)
	})
}

// ReplaceReplica restarts a node, and makes it quarantine one replica, which the other nodes then rebuild.
func (c *Cluster) ReplaceReplica(ctx context.Context, node, stream string) error {
	return c.withNode(ctx, node, func() error {
		if err := c.runStoreCommand(node, "mark", stream); err != nil {
			return err
		}
		if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
			return err
		}
		return c.startNode(node)
	})
}

// ClearDamage deletes what a node keeps about a repaired replica.
func (c *Cluster) ClearDamage(ctx context.Context, node, stream string) error {
	return c.withNode(ctx, node, func() error { return c.runStoreCommand(node, "clear", stream) })
}

// OverrideWait tells a node to stop waiting for a missing node, and to recover a stream without it.
func (c *Cluster) OverrideWait(ctx context.Context, node, stream string) error {
	return c.withNode(ctx, node, func() error { return c.runStoreCommand(node, "recover", stream) })
}
