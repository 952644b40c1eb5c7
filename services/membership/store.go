package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"unibus.internal/internal/setting"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

const storeUsage = `usage: unibus-membership store COMMAND [--dir DIR] [STREAM]

These commands run as the user of nats-server.

  check            check the store of a stopped server, and set damaged replicas aside
  watch            check it beside the running server, and write a report for the service
  verify [STREAM]  check the next part of all files beside the running server, and print the progress
  mark STREAM      have this replica set aside at the next start of the server
  clear STREAM     delete the notice of a repaired replica, and its files that were set aside
  recover STREAM   let the nodes recover a stream without one that does not respond
  put-back STREAM  return these files to a stopped server, if no node has a better replica
  admit            note the store's mount; exit with 69 if it is missing, the store was exchanged,
                   or the other nodes contradict the clock
  catch-up         run the server briefly to update its streams' settings; exit with 75 if it
                   did not stop cleanly, so that check and admit must be repeated
  guard --pid PID  kill this server if its store is exchanged, or the clock steps to a wrong time
  stop --pid PID   put this server into lame duck mode, or kill it if it may be replaying its
                   metadata
  show-clock       print why the server was stopped because of the clock
  show-disk        print why admit refuses the disk
  accept-disk      end that refusal: the server starts on the files that it finds

A stream of an application account is named ACCOUNT/STREAM. For mark, _in_doubt_ or
_interest_ means all replicas that may lack messages. For clear, it means the warnings
about consumers that such a replica has led.

`

const (
	exitUsage = 64
	exitIO    = 74

	// storeTimeout limits a "unibus-membership store" command. It makes the command give up before systemd kills it, in
	// which case systemd would not start nats-server.
	storeTimeout = 4 * time.Minute
)

// runStore runs a "unibus-membership store" subcommand, and returns its exit code. These commands work directly on the
// files of nats-server, so they need no credentials. There are four groups:
//
//   - admit, guard, stop and similar commands decide whether the server may run, and how it stops.
//   - check, watch and verify look for corruption in the whole store, with the server stopped or running.
//   - mark, clear, put-back and recover change the repair state of one stream.
//   - catch-up runs the server briefly before its real start.
func runStore(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	cmd, err := parseStoreCommand(args, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		return startupFailure(log, exitUsage, err)
	}

	// The first group doesn't open the store. lookup returns nil for any other command.
	disk := diskCommands{
		records: storecheck.DiskRecords(cmd.report), storeDir: cmd.dir, serverPID: cmd.pid, mountsStdin: cmd.mountsStdin,
		clock: newClockGuard(cmd.report), configDir: configDirOf(cmd.report), stdout: stdout, log: log,
	}
	if run := disk.lookup(ctx, cmd.verb); run != nil && cmd.flags.NArg() == 0 {
		return run()
	}

	if !cmd.isValidForStore() {
		cmd.flags.Usage()
		return exitUsage
	}
	if err := checkNotRoot(cmd.dir); err != nil {
		log.Error("refusing to run as root", "err", err)
		return exitConfig
	}

	store := cmd.openStore(ctx, disk)
	switch cmd.verb {
	case "watch":
		runtime.GOMAXPROCS(1) // the background check shouldn't take more than one CPU from the server
		store.Watch(ctx, watchOwnBinary())
		return 0
	case "catch-up":
		return disk.catchUp(ctx, store, cmd.server, stderr)
	}

	if err := cmd.runOnce(ctx, store, disk); err != nil {
		log.Error("the command on the store has failed", "command", cmd.verb, "err", err)
		return exitIO
	}
	return 0
}

// storeCommand is the command line of a "unibus-membership store" subcommand.
type storeCommand struct {
	verb  string
	flags *flag.FlagSet // also holds the arguments

	dir, report, server string
	thorough            time.Duration
	since               int64
	pid                 int
	mountsStdin         bool
}

// parseStoreCommand parses the arguments after "store". It returns flag.ErrHelp if the user asked for help.
func parseStoreCommand(args []string, stderr io.Writer) (*storeCommand, error) {
	fs := flag.NewFlagSet("unibus-membership store", flag.ContinueOnError)
	fs.Usage = func() { fmt.Fprint(stderr, storeUsage); fs.PrintDefaults() }

	cmd := &storeCommand{flags: fs}
	fs.StringVar(&cmd.dir, "dir", "/var/lib/unibus/jetstream", "store_dir of nats-server")
	fs.StringVar(&cmd.report, "report", storecheck.DefaultReportPath, "file for the report, beside which the service writes its orders")
	fs.DurationVar(&cmd.thorough, "thorough", 10*time.Second, "check: how long to read files that have not changed")
	fs.StringVar(&cmd.server, "server", "/usr/lib/unibus/nats-server", "check, watch, catch-up: the nats-server binary that starts next")
	fs.Int64Var(&cmd.since, "since", 0, "verify: the time that the first step has printed")
	fs.IntVar(&cmd.pid, "pid", 0, "guard, stop: the process of nats-server")
	fs.BoolVar(&cmd.mountsStdin, "mounts-stdin", false, "admit: read mountinfo from the standard input, not that of this process")

	if len(args) > 0 && args[0] != "-h" && args[0] != "--help" {
		cmd.verb = args[0]
		args = args[1:]
	}
	return cmd, setting.ParseFlags(fs, args, stderr)
}

// isValidForStore reports whether c is one of the commands that open the store, with the right number of arguments.
func (c *storeCommand) isValidForStore() bool {
	switch c.verb {
	case "check", "watch", "catch-up":
		return c.flags.NArg() == 0
	case "mark", "clear", "put-back", "recover":
		return c.flags.NArg() == 1
	case "verify":
		return c.flags.NArg() <= 1
	}
	return false
}

// openStore returns the store that c works on. The caller must have checked that this process isn't root, because
// measuring the clock may write a file.
func (c *storeCommand) openStore(ctx context.Context, disk diskCommands) *storecheck.Store {
	// Use the other nodes' time if the local clock is wrong, because expired messages could otherwise look lost.
	// CorrectedNow applies an offset that was measured earlier. Before the server starts, measure it afresh.
	now := disk.clock.CorrectedNow
	if c.verb == "check" {
		now = disk.clock.PeerClock(ctx)
	}

	store := storecheck.Open(c.dir, c.report, disk.log, now)
	store.ServerBinary = c.server
	store.ServerConfig = filepath.Join(disk.configDir, "nats", "nats-server.conf")
	return store
}

// runOnce runs a valid command that does one job on the store and then ends, within storeTimeout.
func (c *storeCommand) runOnce(ctx context.Context, store *storecheck.Store, disk diskCommands) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()

	stream := c.flags.Arg(0)
	switch c.verb {
	case "check":
		return disk.checkStore(ctx, store, c.thorough)
	case "verify":
		return verifyStore(ctx, store, stream, c.since, disk.stdout)
	case "mark":
		return store.MarkForQuarantine(ctx, stream)
	case "clear":
		return store.Clear(ctx, stream)
	case "put-back":
		return store.RestoreQuarantined(ctx, stream)
	case "recover":
		return store.Override(ctx, stream)
	}
	return fmt.Errorf("unknown command %q", c.verb)
}

// checkStore checks and repairs the store of the stopped server, and logs each replica whose damage notice has changed.
// It spends up to rereadTime on files that haven't changed.
func (d diskCommands) checkStore(ctx context.Context, store *storecheck.Store, rereadTime time.Duration) error {
	if err := d.waitForCatchUpExit(ctx); err != nil {
		return err
	}

	notices, err := store.Check(ctx, rereadTime)
	for _, n := range notices {
		if n.ChosenAsSource {
			d.log.Warn("the stream is recovered from this replica", "stream", n.Stream, "what", n.What)
		} else {
			d.log.Error("a replica is damaged", "stream", n.Stream, "what", n.What, "state", n.State)
		}
	}
	return err
}

// configDirOf returns the configuration directory of the node whose store report is at reportPath.
func configDirOf(reportPath string) string {
	if reportPath == storecheck.DefaultReportPath {
		return "/etc/unibus"
	}
	return filepath.Join(filepath.Dir(reportPath), "etc") // a node of a local cluster
}

// serverLogOf returns where the service can read the log of nats-server, on the node whose store report is at reportPath.
// It returns "" if there is no report, which means that neither systemd nor a local cluster runs the node.
func serverLogOf(reportPath string) string {
	switch reportPath {
	case "":
		return ""
	case storecheck.DefaultReportPath:
		return "/run/unibus-log.sock" // see unibus-log.socket
	}
	return filepath.Join(filepath.Dir(reportPath), "log", "nats.log") // a node of a local cluster
}

// checkNotRoot returns an error if this process runs as root and the JetStream store in dir belongs to another user.
// The regular store check runs as that user, and could not use files created by root.
func checkNotRoot(dir string) error {
	info, err := os.Stat(filepath.Join(dir, "jetstream"))
	if err != nil {
		return nil // before the first start there is no store; other errors show later
	}
	if s, ok := info.Sys().(*syscall.Stat_t); ok && s.Uid != 0 && os.Geteuid() == 0 {
		return fmt.Errorf("%s belongs to another user; run this command as that user: runuser -u "+
			"unibus-nats -- unibus-membership store ARGUMENTS", dir)
	}
	return nil
}

// watchOwnBinary returns a function that reports whether an upgrade or a rollback has replaced this executable. The
// background store check then exits, and systemd starts the new version.
func watchOwnBinary() func() bool {
	path, err := os.Executable()
	if err != nil {
		return func() bool { return false }
	}
	original, _ := os.Stat(path)
	return func() bool {
		current, err := os.Stat(path)
		return err == nil && original != nil && !os.SameFile(original, current)
	}
}
