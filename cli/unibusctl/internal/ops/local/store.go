package local

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

func (c *Cluster) storeDir(node string) string { return c.path(node, "state", "jetstream") }

func (c *Cluster) storeReportFile(node string) string { return c.path(node, "store-report.json") }

func watcherKey(node string) string { return strings.TrimPrefix(node, "n") }

// storeCommand returns the command "unibus-membership store VERB" for a node, as the systemd units would run it. If the
// binaries can't be found, it returns an error and the command is unusable.
func (c *Cluster) storeCommand(node, verb string, args ...string) (proc.Command, error) {
	err := c.findPrograms()
	if verb == "check" || verb == "watch" || verb == "catch-up" { // only these verbs take the path of the nats-server binary
		args = append(args, "--server", c.programs[natsServer])
	}
	return proc.Command{
		Path: c.programs[membership], Home: c.path(node), Log: c.logFile(node, storeCheck),
		Args: append([]string{"store", verb, "--dir", c.storeDir(node), "--report", c.storeReportFile(node)}, args...),
	}, err
}

func (c *Cluster) runStoreCommand(node, verb string, args ...string) error {
	cmd, err := c.storeCommand(node, verb, args...)
	if err != nil {
		return err
	}
	return cmd.Run()
}

// checkStore runs the store check for a stopped server, which quarantines corrupt replicas. As in the server's systemd
// unit, a failure is only a warning.
func (c *Cluster) checkStore(node string, args ...string) {
	c.stopStoreWatch(node)
	if err := c.runStoreCommand(node, "check", args...); err != nil {
		c.Infof("WARNING: cannot check the JetStream store of node %s: %v", node, err)
	}
}

// prepareServerStart runs the steps that precede the start of a node's nats-server, like its systemd unit: the store
// check, the disk and clock checks, and the catch-up run. It reports whether the server may start.
func (c *Cluster) prepareServerStart(node string) (mayStart bool, err error) {
	c.checkStore(node)
	if mayStart, err := c.checkServerMayStart(node); !mayStart {
		return false, err
	}

	cmd, err := c.storeCommand(node, "catch-up")
	if err != nil {
		return false, err
	}
	cmd.Env = map[string]string{"GOMEMLIMIT": serverMemoryLimit}
	if cmd.Run() == nil {
		return true, nil
	}

	// The run's server may have crashed, or a guard may have killed it.
	c.checkStore(node, "--thorough=0")
	return c.checkServerMayStart(node)
}

// restartStoreCheck starts or restarts the background check of a node's store. A failure is only a warning.
func (c *Cluster) restartStoreCheck(node string) {
	c.stopStoreWatch(node) // the running check may be from an older binary
	cmd, err := c.storeCommand(node, "watch")
	if err == nil {
		_, err = c.launchRecorded(node, storeCheck, cmd, "" /* digest */)
	}
	if err != nil {
		c.Infof("WARNING: cannot start the background check of the JetStream store on node %s: %v", node, err)
	}
}

// stopStoreWatch kills the background check of a node's store, which is safe at any time.
func (c *Cluster) stopStoreWatch(node string) {
	_ = c.state.Watchers[watcherKey(node)].Signal(syscall.SIGKILL)
}

// EmptyStore restarts a node with an empty JetStream store, and keeps the old one.
func (c *Cluster) EmptyStore(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		if err := c.checkMayRestart(ctx, node); err != nil {
			return err
		}
		if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
			return err
		}

		// Move the old store away in one step, so that the server can't start with a part of it.
		if err := c.keepOldStore(node); err != nil { // of an interrupted run
			return err
		}
		oldStore := filepath.Join(c.storeDir(node), remote.RetiredStoreName)
		if err := os.Rename(filepath.Join(c.storeDir(node), "jetstream"), oldStore); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		if err := c.startNode(node); err != nil {
			return err
		}
		return c.keepOldStore(node)
	})
}

// keepOldStore moves the store that EmptyStore has taken out of service to those of earlier refills.
func (c *Cluster) keepOldStore(node string) error {
	oldStore := filepath.Join(c.storeDir(node), remote.RetiredStoreName)
	if !localfile.Exists(oldStore) {
		return nil
	}

	dir := filepath.Join(c.storeDir(node), remote.OldStoresName)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.Rename(oldStore, filepath.Join(dir, c.Now().UTC().Format("20060102T150405.000Z")))
}

// exitUnknownCommand is how the membership binary of rc.8 exits if it is asked to verify the store.
const exitUnknownCommand = 64

// VerifyStore takes one step in verifying a node's checksums, and prints the outcome. args are the arguments that
// follow --since in "unibus-membership store verify".
func (c *Cluster) VerifyStore(ctx context.Context, node string, args ...string) error {
	return c.withNode(ctx, node, func() error {
		cmd, err := c.storeCommand(node, "verify", append([]string{"--since"}, args...)...)
		if err != nil {
			return err
		}

		var problems strings.Builder
		verify := exec.CommandContext(ctx, cmd.Path, cmd.Args...)
		verify.Stderr = &problems
		outcome, err := verify.Output()
		if verify.ProcessState != nil && verify.ProcessState.ExitCode() == exitUnknownCommand {
			return c.PrintText("done true\nunchecked it runs an earlier release\n")
		}
		if err != nil {
			return fmt.Errorf("cannot verify the store: %w: %s", err, term.OneLine(problems.String()))
		}
		return c.PrintText(string(outcome))
	})
}

// ReplaceReplica restarts a node, and makes it quarantine its replica of the given stream, which is then rebuilt from
// the other nodes.
func (c *Cluster) ReplaceReplica(ctx context.Context, node, stream string) error {
	return c.withNode(ctx, node, func() error {
		if err := c.checkMayRestart(ctx, node); err != nil {
			return err
		}

		// Mark the replica, so that the store check quarantines it when the node starts again.
		if err := c.runStoreCommand(node, "mark", stream); err != nil {
			return err
		}
		if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
			return err
		}
		return c.startNode(node)
	})
}

// ClearDamage deletes the files that a node keeps about a repaired replica.
func (c *Cluster) ClearDamage(ctx context.Context, node, stream string) error {
	return c.withNode(ctx, node, func() error { return c.runStoreCommand(node, "clear", stream) })
}

// OverrideWait tells a node to stop waiting for a missing node, and to recover a stream without it.
func (c *Cluster) OverrideWait(ctx context.Context, node, stream string) error {
	return c.withNode(ctx, node, func() error {
		for _, n := range c.runningServers() { // the recovery may restart each of them
			if err := c.checkServerConf(ctx, n.Name); err != nil {
				return err
			}
		}
		return c.runStoreCommand(node, "recover", stream)
	})
}
