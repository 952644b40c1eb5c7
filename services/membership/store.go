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
	fs := flag.NewFlagSet("unibus-membership store", flag.ContinueOnError)
	fs.Usage = func() { fmt.Fprint(stderr, storeUsage); fs.PrintDefaults() }
	dir := fs.String("dir", "/var/lib/unibus/jetstream", "store_dir of nats-server")
	report := fs.String("report", storecheck.DefaultReportPath, "file for the report, beside which the service writes its orders")
	thorough := fs.Duration("thorough", 10*time.Second, "check: how long to read files that have not changed")
	server := fs.String("server", "/usr/lib/unibus/nats-server", "check, watch, catch-up: the nats-server binary that starts next")
	since := fs.Int64("since", 0, "verify: the time that the first step has printed")
	pid := fs.Int("pid", 0, "guard, stop: the process of nats-server")
	mountsStdin := fs.Bool("mounts-stdin", false, "admit: read mountinfo from the standard input, not that of this process")

	log := slog.New(slog.NewTextHandler(stderr, setting.LogOptions()))
	command := ""
	if len(args) > 0 && args[0] != "-h" && args[0] != "--help" {
		command = args[0]
		args = args[1:]
	}

	if err := setting.ParseFlags(fs, args, stderr); errors.Is(err, flag.ErrHelp) {
		return 0
	} else if err != nil {
		return startupFailure(log, exitUsage, err)
	}

	// The first group doesn't open the store. lookup returns nil for any other command.
	disk := diskCommands{
		records: storecheck.DiskRecords(*report), storeDir: *dir, serverPID: *pid, mountsStdin: *mountsStdin, stdout: stdout, log: log,
		clock: newClockGuard(*report), configDir: configDirOf(*report),
	}
	if run := disk.lookup(ctx, command); run != nil && fs.NArg() == 0 {
		return run()
	}

	// Use the other nodes' time if the local clock is wrong, because expired messages could otherwise look lost.
	// CorrectedNow applies an offset that was measured earlier.
	now := disk.clock.CorrectedNow

	// Before the server starts, measure the offset afresh, which PeerClock does. That may write a file, so skip it for
	// root, which is rejected below.
	if command == "check" && checkNotRoot(*dir) == nil {
		now = disk.clock.PeerClock(ctx)
	}

	store := storecheck.Open(*dir, *report, log, now)
	store.ServerBinary = *server
	store.ServerConfig = filepath.Join(configDirOf(*report), "nats", "nats-server.conf")

	// modify is set for a command of the third group.
	modify := map[string]func(context.Context, string) error{
		"mark": store.MarkForQuarantine, "clear": store.Clear,
		"put-back": store.RestoreQuarantined, "recover": store.Override,
	}[command]
	isValidForStore := (command == "check" || command == "watch" || command == "catch-up") && fs.NArg() == 0
	isValidForStream := modify != nil && fs.NArg() == 1
	isValidVerify := command == "verify" && fs.NArg() <= 1
	if !isValidForStore && !isValidForStream && !isValidVerify {
		fs.Usage()
		return exitUsage
	}

	if err := checkNotRoot(*dir); err != nil {
		log.Error("refusing to run as root", "err", err)
		return exitConfig
	}

	if command == "watch" {
		runtime.GOMAXPROCS(1) // the background check shouldn't take more than one CPU from the server
		store.Watch(ctx, watchOwnBinary())
		return 0
	}
	if command == "catch-up" {
		return disk.catchUp(ctx, store, *server, stderr)
	}

	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	var err error
	if modify != nil {
		err = modify(ctx, fs.Arg(0))
	} else if command == "verify" {
		err = verifyStore(ctx, store, fs.Arg(0), *since, stdout)
	} else if err = disk.waitForCatchUpExit(ctx); err == nil {
		var notices []storecheck.DamageNotice
		notices, err = store.Check(ctx, *thorough)
		for _, n := range notices {
			if n.ChosenAsSource {
				log.Warn("the stream is recovered from this replica", "stream", n.Stream, "what", n.What)
			} else {
				log.Error("a replica is damaged", "stream", n.Stream, "what", n.What, "state", n.State)
			}
		}
	}
	if err != nil {
		log.Error("the command on the store has failed", "command", command, "err", err)
		return exitIO
	}
	return 0
}

// configDirOf returns the configuration directory of the node whose store report is at reportPath.
func configDirOf(reportPath string) string {
	if reportPath == storecheck.DefaultReportPath {
		return "/etc/unibus"
	}
	return filepath.Join(filepath.Dir(reportPath), "etc") // a node of a local cluster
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
