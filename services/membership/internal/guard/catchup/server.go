package catchup

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

const (
	// loadTimeout is how long the server may take to load its store and open its listeners.
	loadTimeout = time.Minute
	// leaderTimeout is how long the server may then be without a metadata leader. An idle leader is heard every two
	// seconds. If there is none, the other nodes may need this one for their quorum, so the run must end soon.
	leaderTimeout = 5 * time.Second
	// applyTimeout is how long a server that has a leader may take to apply the metadata. It isn't enough to store it,
	// because the real server would start its streams before it creates their new consumers.
	applyTimeout = 2 * time.Minute
	// stopTimeout is how long the server may take to exit after SIGTERM, before it is killed.
	stopTimeout = 15 * time.Second
	// guardTimeout is how long the guard may take to return after the server has exited. It may hang on a faulty disk.
	guardTimeout = time.Second

	pollInterval = 20 * time.Millisecond
	// healthInterval is longer, because the server logs a warning for each failed health check.
	healthInterval = 150 * time.Millisecond
)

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

	restoreTerms, release, err := r.Store.SaveTerms(lockCtx)
	if err != nil {
		r.Log.Error("cannot start the catch-up run", "err", err)
		return Failed, nil
	}
	defer release()

	portsDir, err := os.MkdirTemp("", "unibus-catch-up-")
	if err != nil {
		r.Log.Error("cannot start the catch-up run", "err", err)
		return Failed, nil
	}
	defer os.RemoveAll(portsDir) //nolint:errcheck // it is only a temporary directory

	server := r.serverCommand(portsDir, storeLock)

	// The kernel kills the server when the thread that started it exits, so keep that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := server.Start(); err != nil {
		r.Log.Error("cannot start the catch-up run", "err", err)
		return Failed, nil
	}
	defer r.startGuard(server.Process.Pid)()

	result, exitErr := r.stopWhenCurrent(ctx, server, &monitor{portsDir: portsDir})

	// The streams hear no leader during the run, so after four seconds they raise their Raft terms. The healthy leaders
	// would step down if they saw those terms.
	if err := restoreTerms(); err != nil {
		r.Log.Warn("cannot restore some Raft terms, so their streams will elect new leaders", "err", err)
	}

	if !server.ProcessState.Success() {
		return result, fmt.Errorf("%w: %w", ErrUncleanExit, exitErr)
	}
	return result, nil
}

// serverCommand returns the command for the server of the run. The server writes its ports to portsDir, and inherits
// storeLock.
func (r Run) serverCommand(portsDir string, storeLock *os.File) *exec.Cmd {
	// Move the listeners with flags, which override every spelling of these settings in the operator's files.
	server := exec.Command(r.Server, "-c", r.configFile(),
		"--addr=127.0.0.1", "--port=-1", "--http_port=-1", "--https_port=0", "--profile=0", "--ports_file_dir="+portsDir)
	server.Stdout, server.Stderr = r.ServerLog, r.ServerLog
	server.ExtraFiles = []*os.File{storeLock}
	server.SysProcAttr = dieWithParent()
	return server
}

// stopWhenCurrent waits for the started server's metadata, but no longer than the server runs, and then stops it. It
// returns after the server has exited. exitErr says why, if that exit wasn't a success.
func (r Run) stopWhenCurrent(ctx context.Context, server *exec.Cmd, m *monitor) (result Result, exitErr error) {
	running, setExited := context.WithCancelCause(context.WithoutCancel(ctx))
	go func() { setExited(server.Wait()) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(running, cancel)

	result = waitForMetadata(ctx, m)
	if running.Err() != nil {
		return Failed, context.Cause(running)
	}
	r.stopServer(running, server.Process, m)
	return result, context.Cause(running)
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
	result := SlowLoad
	if pollFor(ctx, loadTimeout, pollInterval, func(context.Context) bool { return m.isListening() }) {
		result = followLeader(ctx, m)
	}

	if result != Current && ctx.Err() != nil {
		return Interrupted
	}
	return result
}

// followLeader waits until the server's metadata is current, for as long as the server has a leader to get it from.
func followLeader(ctx context.Context, m *monitor) Result {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()

	for pollFor(ctx, leaderTimeout, healthInterval, m.hasLeader) {
		if m.isMetadataCurrent(ctx) {
			return Current
		}
		_ = tick.Pause(ctx, healthInterval) // if ctx has ended, so does the loop
	}

	if ctx.Err() != nil {
		return TimedOut
	}
	return noLeader
}

// stopServer stops the server, cleanly if that is safe, and waits until it has exited. running ends with the server.
func (r Run) stopServer(running context.Context, server *os.Process, m *monitor) {
	ctx, cancel := context.WithTimeout(running, stopTimeout)
	defer cancel()

	// Signals fail only if the server has already exited.
	if m.isListening() && sys.CanStopCleanly(ctx, m.url, func() bool { return running.Err() == nil }) {
		_ = server.Signal(syscall.SIGTERM)
		defer time.AfterFunc(stopTimeout, func() { _ = server.Kill() }).Stop()
	} else {
		r.Log.Info("killing the server of the catch-up run, because it may still be replaying its metadata")
		_ = server.Kill()
	}
	<-running.Done()
}

// pollFor calls isDone until it returns true, and reports whether it did within timeout. The timeout also cancels a
// call that is in progress.
func pollFor(ctx context.Context, timeout, interval time.Duration, isDone func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for !isDone(ctx) {
		if tick.Pause(ctx, interval) != nil {
			return false
		}
	}
	return true
}
