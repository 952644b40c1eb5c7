package main

import (
	"context"
	"io"
	"os/signal"
	"syscall"
	"time"

	"unibus.internal/services/membership/internal/guard/catchup"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

const (
	// exitCheckAgain tells the caller of "store catch-up" to repeat "store check" and "store admit" before it starts
	// nats-server. It is EX_TEMPFAIL.
	exitCheckAgain = 75

	// catchUpExitTimeout is how long "store check" and "store admit" wait for the server of an earlier catch-up run to exit.
	catchUpExitTimeout = 30 * time.Second
)

// catchUp runs "unibus-membership store catch-up", and returns its exit code. That is 0 even if the start stays
// unprotected. server is the nats-server binary, which writes its log to serverLog.
func (d diskCommands) catchUp(ctx context.Context, store *storecheck.Store, server string, serverLog io.Writer) int {
	// systemd stops unibus-nats.service with SIGUSR1.
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGUSR1)
	defer stop()

	run := catchup.Run{
		Server: server, ConfigDir: d.configDir, RecordsDir: string(d.records), Store: store, ServerLog: serverLog, Log: d.log,
		IsClusterServing: d.clock.IsPeerServing,
		Guard: func(pid int) {
			guarded := d
			guarded.serverPID = pid
			guarded.guard(ctx) // it logs its own failures
		},
	}
	if err := run.Do(ctx); err != nil {
		d.log.Error("the store must be checked again", "err", err)
		return exitCheckAgain
	}
	return 0
}

// waitForCatchUpExit waits until no nats-server from a catch-up run is using the store, and returns an error after
// catchUpExitTimeout. Such a server can outlive the command that started it.
func (d diskCommands) waitForCatchUpExit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpExitTimeout)
	defer cancel()
	return catchup.WaitForExit(ctx, string(d.records))
}
