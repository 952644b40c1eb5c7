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
	"unibus.internal/internal/wording"
)

// Store is the JetStream store of one node, together with the checks that decide whether its server may run.
type Store struct {
	cluster *Cluster
	node    string
}

// Store returns the store of the named node. Its exported methods fail if there is no such node on this host.
func (c *Cluster) Store(node string) Store { return Store{cluster: c, node: node} }

func watcherKey(node string) string { return strings.TrimPrefix(node, "n") }

// command returns the command "unibus-membership store VERB" for a node, as the systemd units would run it. If the
// binaries can't be found, it returns an error and the command is unusable.
func (s Store) command(verb string, args ...string) (proc.Command, error) {
	err := s.cluster.FindPrograms()
	if verb == "check" || verb == "watch" || verb == "catch-up" { // only these verbs take the path of the nats-server binary
		args = append(args, "--server", s.cluster.programs[NATSServer])
	}
	return proc.Command{
		Path: s.cluster.programs[Membership], Home: s.cluster.Path(s.node), Log: s.cluster.LogFile(s.node, storeCheck),
		Args: append([]string{"store", verb, "--dir", s.cluster.StoreDir(s.node), "--report", s.cluster.storeReportFile(s.node)}, args...),
	}, err
}

func (s Store) run(verb string, args ...string) error {
	cmd, err := s.command(verb, args...)
	if err != nil {
		return err
	}
	return cmd.Run()
}

// check runs the store check for a stopped server, which quarantines corrupt replicas. As in the server's systemd
// unit, a failure is only a warning.
func (s Store) check(args ...string) {
	s.stopWatch()
	if err := s.run("check", args...); err != nil {
		s.cluster.Infof("WARNING: cannot check the JetStream store of node %s: %v", s.node, err)
	}
}

// prepareServerStart runs the steps that precede the start of the node's nats-server, like its systemd unit: the store
// check, the disk and clock checks, and the catch-up run. It reports whether the server may start.
func (s Store) prepareServerStart() (mayStart bool, err error) {
	s.check()
	if mayStart, err := s.checkServerMayStart(); !mayStart {
		return false, err
	}

	cmd, err := s.command("catch-up")
	if err != nil {
		return false, err
	}
	cmd.Env = map[string]string{"GOMEMLIMIT": serverMemoryLimit}
	if cmd.Run() == nil {
		return true, nil
	}

	// The run's server may have crashed, or a guard may have killed it.
	s.check("--thorough=0")
	return s.checkServerMayStart()
}

// restartWatch starts or restarts the background check of the node's store. A failure is only a warning.
func (s Store) restartWatch() {
	s.stopWatch() // the running check may be from an older binary
	cmd, err := s.command("watch")
	if err == nil {
		_, err = s.cluster.launchRecorded(s.node, storeCheck, cmd, "" /* digest */)
	}
	if err != nil {
		s.cluster.Infof("WARNING: cannot start the background check of the JetStream store on node %s: %v", s.node, err)
	}
}

// stopWatch kills the background check of the node's store, which is safe at any time.
func (s Store) stopWatch() {
	_ = s.cluster.state.Watchers[watcherKey(s.node)].Signal(syscall.SIGKILL)
}

// Empty restarts a node with an empty JetStream store, and keeps the old one.
func (s Store) Empty(ctx context.Context) error {
	return s.cluster.withNode(ctx, s.node, func() error {
		if err := s.cluster.checkMayRestart(ctx, s.node); err != nil {
			return err
		}
		if err := s.cluster.stop(ctx, nodeProcessKeys(s.node)); err != nil {
			return err
		}

		// Move the old store away in one step, so that the server can't start with a part of it.
		if err := s.keepOld(); err != nil { // of an interrupted run
			return err
		}
		oldStore := filepath.Join(s.cluster.StoreDir(s.node), remote.RetiredStoreName)
		if err := os.Rename(filepath.Join(s.cluster.StoreDir(s.node), "jetstream"), oldStore); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		if err := s.cluster.startNode(s.node); err != nil {
			return err
		}
		return s.keepOld()
	})
}

// keepOld moves the store that Empty has taken out of service to those of earlier refills.
func (s Store) keepOld() error {
	oldStore := filepath.Join(s.cluster.StoreDir(s.node), remote.RetiredStoreName)
	if !localfile.Exists(oldStore) {
		return nil
	}

	dir := filepath.Join(s.cluster.StoreDir(s.node), remote.OldStoresName)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.Rename(oldStore, filepath.Join(dir, s.cluster.Now().UTC().Format("20060102T150405.000Z")))
}

// exitUnknownCommand is how the membership binary of rc.8 exits if it is asked to verify the store.
const exitUnknownCommand = 64

// Verify takes one step in verifying the node's checksums, and prints the outcome. args are the arguments that
// follow --since in "unibus-membership store verify".
func (s Store) Verify(ctx context.Context, args ...string) error {
	return s.cluster.withNode(ctx, s.node, func() error {
		cmd, err := s.command("verify", append([]string{"--since"}, args...)...)
		if err != nil {
			return err
		}

		var problems strings.Builder
		verify := exec.CommandContext(ctx, cmd.Path, cmd.Args...)
		verify.Stderr = &problems
		outcome, err := verify.Output()
		if verify.ProcessState != nil && verify.ProcessState.ExitCode() == exitUnknownCommand {
			return s.cluster.PrintText("done true\nunchecked it runs an earlier release\n")
		}
		if err != nil {
			return fmt.Errorf("cannot verify the store: %w: %s", err, wording.OneLine(problems.String()))
		}
		return s.cluster.PrintText(string(outcome))
	})
}

// ReplaceReplica restarts a node, and makes it quarantine its replica of the given stream, which is then rebuilt from
// the other nodes.
func (s Store) ReplaceReplica(ctx context.Context, stream string) error {
	return s.cluster.withNode(ctx, s.node, func() error {
		if err := s.cluster.checkMayRestart(ctx, s.node); err != nil {
			return err
		}

		// Mark the replica, so that the store check quarantines it when the node starts again.
		if err := s.run("mark", stream); err != nil {
			return err
		}
		if err := s.cluster.stop(ctx, nodeProcessKeys(s.node)); err != nil {
			return err
		}
		return s.cluster.startNode(s.node)
	})
}

// ClearDamage deletes the files that a node keeps about a repaired replica.
func (s Store) ClearDamage(ctx context.Context, stream string) error {
	return s.cluster.withNode(ctx, s.node, func() error { return s.run("clear", stream) })
}

// OverrideWait tells a node to stop waiting for a missing node, and to recover a stream without it.
func (s Store) OverrideWait(ctx context.Context, stream string) error {
	return s.cluster.withNode(ctx, s.node, func() error {
		for _, n := range s.cluster.RunningServers() { // the recovery may restart each of them
			if err := s.cluster.ServerConfs().checkServerConf(ctx, n.Name); err != nil {
				return err
			}
		}
		return s.run("recover", stream)
	})
}
