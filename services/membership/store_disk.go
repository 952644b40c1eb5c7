package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"unibus.internal/services/membership/internal/guard/clockguard"
	"unibus.internal/services/membership/internal/guard/storedisk"
)

// acceptDiskHint is the command that the log suggests. It has a placeholder, because the node's name isn't known here.
const acceptDiskHint = "unibusctl cluster accept-disk NODE"

// diskCommands implements the "unibus-membership store" subcommands that decide whether nats-server may run. Each
// returns its exit code.
type diskCommands struct {
	records     storedisk.Records
	clock       clockguard.Guard
	storeDir    string
	configDir   string
	serverPID   int
	mountsStdin bool

	stdout io.Writer
	log    *slog.Logger
}

// lookup returns the function that runs the subcommand verb, or nil if verb is not one of the disk commands.
func (d diskCommands) lookup(ctx context.Context, verb string) func() int {
	return map[string]func() int{
		"admit":     func() int { return d.admit(ctx) },
		"guard":     func() int { return d.guard(ctx) },
		"stop":      func() int { return d.stop(ctx) },
		"show-disk": d.showDisk, "accept-disk": d.acceptDisk, "show-clock": d.showClock,
	}[verb]
}

// readMounts returns the mount table, from standard input if --mounts-stdin was given.
func (d diskCommands) readMounts() (storedisk.Mounts, error) {
	_, _ = os.Stat(d.storeDir) // triggers any automount of the store
	if d.mountsStdin {
		return storedisk.ReadMounts(os.Stdin)
	}
	return storedisk.ProcessMounts()
}

// admit decides whether nats-server may start, and returns the exit code. It rejects the start if the store's disk is
// not mounted or was swapped, if the clock is wrong, or if the server of a catch-up run hasn't exited.
func (d diskCommands) admit(ctx context.Context) int {
	if err := d.waitForCatchUpExit(ctx); err != nil {
		d.log.Error("nats-server does not start", "why", err)
		return exitUnavailable
	}

	mounts, err := d.readMounts()
	if err != nil { // continue: a previously recorded mount then counts as missing
		d.log.Error("the mounts cannot be read", "err", err)
	}

	refusal, err := d.records.Admit(d.storeDir, mounts)
	if err != nil {
		d.log.Error("the store's mount is not recorded, so a missing disk may go unnoticed", "err", err)
	}

	if refusal == nil {
		return d.admitClock(ctx)
	}
	d.log.Error("nats-server does not start", "why", refusal.Summary()+": "+acceptDiskHint, "missing_mount", refusal.MissingMount)
	return exitUnavailable
}

// guard runs alongside nats-server until that exits. It kills the server if its store is swapped for other files, or if
// the clock steps to a wrong time. It returns the exit code.
func (d diskCommands) guard(ctx context.Context) int {
	go d.guardClock(ctx)

	swap, err := d.records.Guard(d.storeDir, d.serverPID, time.Now)
	if swap != nil {
		details := strings.Join((&storedisk.StartBlocker{Exchange: swap}).Details(), " | ")
		d.log.Error("nats-server was killed", "why", details, "next", acceptDiskHint)
	}
	if err != nil {
		d.log.Error("the guard of the store has failed", "err", err)
		return exitIO
	}
	return 0
}

// showDisk prints why nats-server may not start with the store's current disk, and prints nothing if it may. It returns
// the exit code.
func (d diskCommands) showDisk() int {
	mounts, err := d.readMounts()
	if err != nil {
		d.log.Error("the mounts cannot be read", "err", err)
		return exitIO
	}
	if refusal := d.records.FindBlocker(mounts); refusal != nil {
		fmt.Fprintln(d.stdout, strings.Join(refusal.Details(), "\n"))
		fmt.Fprintln(d.stdout, "The files that the node finds now:", mounts.DescribeStore(d.storeDir))
	}
	return 0
}

// acceptDisk lets nats-server start on whatever files it finds, after admit has rejected the disk.
func (d diskCommands) acceptDisk() int {
	if err := d.records.Accept(); err != nil {
		d.log.Error("the change of the disk is not accepted", "err", err)
		return exitIO
	}
	return 0
}
