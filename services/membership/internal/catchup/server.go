package catchup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"unibus.internal/bus/stream"
)

const (
	// loadTimeout is how long the server may take to load its store and open its listeners.
	loadTimeout = time.Minute
	// routeTimeout is how long the server may run after that, and replayTimeout how much longer if it is still replaying
	// its metadata. Keep their sum below 4 seconds, nats-server's shortest election timeout. The server's streams hear no
	// leader during the run, so they would then raise their Raft terms, and the healthy leaders would step down after the
	// real start.
	routeTimeout  = 3 * time.Second
	replayTimeout = 700 * time.Millisecond
	// stopTimeout is how long the server may take to exit after SIGTERM, before it is killed.
	stopTimeout = 15 * time.Second
	// guardTimeout is how long the guard may take to return after the server has exited. It may hang on a faulty disk.
	guardTimeout = time.Second

	pollInterval = 20 * time.Millisecond
	// healthInterval is longer, because the server logs a warning for each failed health check.
	healthInterval = 150 * time.Millisecond
)

// errServerExited cancels the waiting for a server that has exited.
var errServerExited = errors.New("the server has exited")

// runServer starts nats-server with catch-up.conf, and stops it when its metadata is current or its time is up. It
// returns only after the server has exited.
func (r Run) runServer(ctx context.Context) (Result, error) {
	lockCtx, cancelLock := context.WithTimeout(ctx, stopTimeout)
	defer cancelLock()
	storeLock, err := lock(lockCtx, r.RecordsDir)
	if err != nil {
		return Failed, fmt.Errorf("%w: cannot lock %s: %w", ErrUncleanExit, r.RecordsDir, err)
	}
	defer storeLock.Close() //nolint:errcheck // nothing was written

	portsDir, err := os.MkdirTemp("", "unibus-catch-up-")
	if err != nil {
		r.Log.Error("cannot start the catch-up run", "err", err)
		return Failed, nil
	}
	defer os.RemoveAll(portsDir) //nolint:errcheck // it is only a temporary directory

	// Move the listeners with flags, which override every spelling of these settings in the operator's files.
	server := exec.Command(r.Server, "-c", r.configFile(),
		"--addr=127.0.0.1", "--port=-1", "--http_port=-1", "--https_port=0", "--profile=0", "--ports_file_dir="+portsDir)
	server.Stdout, server.Stderr = r.ServerLog, r.ServerLog
	server.ExtraFiles = []*os.File{storeLock}
	server.SysProcAttr = dieWithParent()

	// The kernel kills the server when the thread that started it exits, so keep that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := server.Start(); err != nil {
		r.Log.Error("cannot start the catch-up run", "err", err)
		return Failed, nil
	}
	defer r.startGuard(server.Process.Pid)()

	// Wait for the metadata, but no longer than the server runs.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	exited := make(chan error, 1)
	go func() {
		exited <- server.Wait()
		cancel(errServerExited)
	}()
	m := &monitor{portsDir: portsDir}
	result := waitForMetadata(ctx, m)

	r.stopServer(ctx, server.Process, m)
	defer time.AfterFunc(stopTimeout, func() { _ = server.Process.Kill() }).Stop()
	if err := <-exited; err != nil {
		if result != Interrupted {
			result = Failed
		}
		return result, fmt.Errorf("%w: %w", ErrUncleanExit, err)
	}
	return result, nil
}

// startGuard guards the server with the given pid in the background. Call wait after the server has exited, so that the
// guard can log why it killed it before this process ends.
func (r Run) startGuard(pid int) (wait func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.Guard(pid)
	}()

	return func() {
		select {
		case <-done:
		case <-time.After(guardTimeout):
		}
	}
}

// waitForMetadata waits until the starting server has applied the cluster's current metadata.
func waitForMetadata(ctx context.Context, m *monitor) Result {
	hasLoaded := pollFor(ctx, loadTimeout, pollInterval, func(context.Context) bool { return m.isListening() })

	switch {
	case hasLoaded && pollFor(ctx, routeTimeout, healthInterval, m.isMetadataCurrent):
		return Current
	case errors.Is(context.Cause(ctx), errServerExited):
		return Failed
	case ctx.Err() != nil:
		return Interrupted
	case !hasLoaded:
		return SlowLoad
	case m.hasFoundLeader:
		return behindLeader
	}
	return TimedOut
}

// stopServer tells the server to exit. If it is still replaying its metadata after replayTimeout, it is killed, because
// a clean stop would then save the metadata without some consumers, and the server would never get them back.
func (r Run) stopServer(ctx context.Context, server *os.Process, m *monitor) {
	if errors.Is(context.Cause(ctx), errServerExited) {
		return
	}

	// Signals fail only if the server has already exited.
	if pollFor(context.WithoutCancel(ctx), replayTimeout, healthInterval, m.canStopCleanly) {
		_ = server.Signal(syscall.SIGTERM)
		return
	}
	r.Log.Warn("killing the server of the catch-up run, because it may still be replaying its metadata")
	_ = server.Kill()
}

// pollFor calls isDone until it returns true, and reports whether it did within timeout. The timeout also cancels a
// call that is in progress.
func pollFor(ctx context.Context, timeout, interval time.Duration, isDone func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for !isDone(ctx) {
		if stream.Pause(ctx, interval) != nil {
			return false
		}
	}
	return true
}
