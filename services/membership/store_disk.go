package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/clockguard"
	"unibus.internal/services/membership/internal/storedisk"
)

// acceptDiskHint is for the log, where the name of the node is not known.
const acceptDiskHint = condition.AcceptDiskCommand + " NODE"

// diskCommands are the verbs of "unibus-membership store" that decide whether the server may run. Each returns its exit code.
type diskCommands struct {
	records     storedisk.Records
	clock       clockguard.Guard
	storeDir    string
	serverPID   int
	mountsStdin bool

	stdout io.Writer
	log    *slog.Logger
}

// find returns nil for another verb.
func (d diskCommands) find(ctx context.Context, verb string) func() int {
	return map[string]func() int{
		"admit":     func() int { return d.admit(ctx) },
		"guard":     func() int { return d.guard(ctx) },
		"show-disk": d.show, "accept-disk": d.accept, "show-clock": d.showClock,
	}[verb]
}

func (d diskCommands) readMounts() (storedisk.Mounts, error) {
	_, _ = os.Stat(d.storeDir) // this triggers an automount
	if d.mountsStdin {
		return storedisk.ReadMounts(os.Stdin)
	}
	return storedisk.OwnMounts()
}

func (d diskCommands) admit(ctx context.Context) int {
	mounts, err := d.readMounts()
	if err != nil { // a recorded mount then counts as missing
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

func (d diskCommands) guard(ctx context.Context) int {
	go d.guardClock(ctx)
	exchange, err := d.records.Guard(d.storeDir, d.serverPID, time.Now)
	if exchange != nil {
		what := strings.Join((&storedisk.Refusal{Exchange: exchange}).Details(), " | ")
		d.log.Error("nats-server was killed", "why", what, "next", acceptDiskHint)
	}
	if err != nil {
		d.log.Error("the guard of the store has failed", "err", err)
		return exitIO
	}
	return 0
}

func (d diskCommands) show() int {
	mounts, err := d.readMounts()
	if err != nil {
		d.log.Error("the mounts cannot be read", "err", err)
		return exitIO
	}
	if refusal := d.records.Refusal(mounts); refusal != nil {
		fmt.Fprintln(d.stdout, strings.Join(refusal.Details(), "\n"))
		fmt.Fprintln(d.stdout, "The files that the node finds now:", mounts.DescribeStore(d.storeDir))
	}
	return 0
}

func (d diskCommands) accept() int {
	if err := d.records.Accept(); err != nil {
		d.log.Error("the change of the disk is not accepted", "err", err)
		return exitIO
	}
	return 0
}
