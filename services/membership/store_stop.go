package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/guard/nodeenv"
)

// stopAnswerTimeout is how long "store stop" waits for a server to say whether it can stop cleanly. Keep it below
// TimeoutStopSec of unibus-nats.service.
const stopAnswerTimeout = 30 * time.Second

// stop runs "unibus-membership store stop", and returns its exit code. It puts nats-server into lame duck mode, or
// kills it if it may be replaying its metadata. It doesn't wait for the server to exit.
func (d diskCommands) stop(ctx context.Context) int {
	if d.serverPID <= 0 {
		d.log.Error("cannot stop nats-server: the process ID is missing from unibus-membership store stop --pid PID")
		return exitUsage
	}
	server, err := os.FindProcess(d.serverPID)
	if err != nil {
		d.log.Error("cannot stop nats-server", "err", err)
		return exitIO
	}

	signal := syscall.SIGUSR2
	if !d.canStopCleanly(ctx, server) {
		d.log.Warn("killing nats-server, because it may still be replaying its metadata and would forget consumers in a clean stop")
		signal = syscall.SIGKILL
	}

	if err := server.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		d.log.Error("cannot stop nats-server", "err", err)
		return exitIO
	}
	return 0
}

// canStopCleanly asks the server through the monitoring port in node.env.
func (d diskCommands) canStopCleanly(ctx context.Context, server *os.Process) bool {
	settings, err := nodeenv.Read(filepath.Join(d.configDir, "node.env"))
	if err != nil {
		d.log.Error("cannot find the monitoring port of nats-server", "err", err)
		return false
	}

	_ = server.Signal(syscall.SIGCONT) // a paused server can't respond; it only fails if the server has exited

	ctx, cancel := context.WithTimeout(ctx, stopAnswerTimeout)
	defer cancel()
	isRunning := func() bool { return server.Signal(syscall.Signal(0)) == nil }
	return sys.CanStopCleanly(ctx, settings["UNIBUS_MONITOR_URL"], isRunning)
}
