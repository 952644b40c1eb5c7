package clockguard

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	// pollInterval is how long the server may run after a clock jump before it is frozen, if the guard gets CPU time. A
	// timerfd would be faster, but no test could exercise it without setting the host's clock.
	pollInterval = 10 * time.Millisecond
	// recheckInterval applies while no peer has confirmed the clock, such as on the first node of a cold start.
	recheckInterval = 2 * time.Second
	// recordTimeout is the longest that a hanging disk or log keeps the server frozen after the verdict.
	recordTimeout = time.Second
)

// Watch protects the nats-server process pid from running with a wrong clock. When the clock jumps, it freezes the
// server and asks the other nodes for the time. It kills the server if they contradict the new time, and otherwise
// resumes it. It returns when it has killed the server, or ctx is canceled.
//
// A clock is "confirmed" once another node has agreed with it.
func (g Guard) Watch(ctx context.Context, pid int, log *slog.Logger) error {
	server, err := os.FindProcess(pid)
	if err != nil {
		return err
	}

	// Never leave the server frozen, even if this process is killed.
	resume, err := resumeOnExit(pid)
	if err != nil {
		return err
	}
	defer resume()

	baseline := g.Now() // jumps are measured from this reading
	lock, err := g.markRunning()
	if err != nil {
		log.Warn("cannot record that the clock guard is running", "err", err)
	}
	defer func() { _ = lock.Close() }() // also safe if lock is nil
	if _, _, err := g.readPeers(); err != nil {
		log.Warn("cannot compare the clock with the other nodes", "err", err)
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go g.monitorReach(ctx, log)

	// Each round handles one clock problem. Only a wrong clock ends the loop.
	for lastVerdict := (verdict{}); !lastVerdict.isWrong; {
		// Wait for a jump, or for the peers to contradict an unconfirmed clock. Meanwhile the peers may confirm the
		// clock.
		wasConfirmedBefore := g.waitForClockProblem(ctx, baseline, lastVerdict.isConfirmed)
		if ctx.Err() != nil {
			break
		}

		// Freeze the server.
		jump := jumpBetween(baseline, g.Now())
		_ = server.Signal(unix.SIGSTOP) // it only fails if the server has exited

		lastVerdict, baseline = g.checkSteadyClock(ctx)

		// The clock is right now, but was never confirmed before the jump. So the jump was a correction, and the server
		// has been running with a wrong clock. Record the error, which is the opposite of the jump: a jump of +5 s
		// means that the clock was 5 s behind.
		if lastVerdict.isConfirmed && !wasConfirmedBefore {
			lastVerdict.Skew = Skew{At: lastVerdict.At.Add(-jump), Ahead: -jump}
		}
		g.applyVerdict(lastVerdict, server, log) // kills or resumes the server
	}
	return nil
}

// checkSteadyClock asks the peers about the clock, and returns their verdict with the reading of the clock that it
// applies to. If the clock jumps again meanwhile, the answer is useless, so it asks again.
func (g Guard) checkSteadyClock(ctx context.Context) (v verdict, baseline time.Time) {
	for {
		baseline = g.Now()
		v = g.check(ctx)
		if !hasJumped(baseline, g.Now()) {
			return v, baseline
		}
	}
}

// applyVerdict records the verdict, and then kills the frozen server if the clock is wrong, or else resumes it.
func (g Guard) applyVerdict(v verdict, server *os.Process, log *slog.Logger) {
	signal := unix.SIGCONT
	if v.isWrong {
		signal = unix.SIGKILL
	}

	// Record and log before signaling, because systemd stops the guard when the server exits. If the disk or log hangs,
	// signal after recordTimeout anyway.
	send := func() { _ = server.Signal(signal) }
	defer send()
	defer time.AfterFunc(recordTimeout, send).Stop()

	if err := g.recordExposure(v); err != nil { // saves that the server has run with a wrong clock, if it has
		log.Error("cannot record the wrong clock", "err", err)
	}
	if v.isWrong {
		log.Error("killing nats-server because the clock is wrong", "clock", v.String(), "peers", v.Peers)
		return
	}
	log.Info("the clock has stepped, and nats-server continues", "confirmed", v.isConfirmed, "contradicted_by", v.Peers)
}

// waitForClockProblem blocks until the clock has jumped since baseline, the peers contradict a clock that isn't
// confirmed yet, or ctx is canceled. isConfirmed says whether a peer has already confirmed the clock, that is, agreed
// with its time. The result says the same at the time of the return.
func (g Guard) waitForClockProblem(ctx context.Context, baseline time.Time, isConfirmed bool) bool {
	waitCtx, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()

	// Keep checking in the background until a peer confirms the clock.
	var confirmed atomic.Bool
	confirmed.Store(isConfirmed)
	go func() {
		for !confirmed.Load() && tick.Pause(waitCtx, recheckInterval) == nil {
			v := g.check(waitCtx)
			confirmed.Store(v.isConfirmed && !hasJumped(baseline, g.Now()))
			if v.isWrong {
				stopWaiting()
			}
		}
	}()

	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	for waitCtx.Err() == nil && !hasJumped(baseline, g.Now()) {
		<-poll.C
	}
	return confirmed.Load()
}

// jumpBetween returns how far the wall clock has jumped between two times, by comparing it with the monotonic clock.
// NTP's gradual corrections affect both alike.
func jumpBetween(last, now time.Time) time.Duration {
	return now.Round(0).Sub(last.Round(0)) - now.Sub(last)
}

func hasJumped(last, now time.Time) bool {
	return jumpBetween(last, now).Abs() > stream.ClockTolerance
}

// resumeOnExit makes the kernel send SIGCONT to pid when this process exits, even by SIGKILL, or when resume is called.
// It relies on O_ASYNC: closing one end of a pipe signals the owner of the other end.
func resumeOnExit(pid int) (resume func(), err error) {
	var pipeFDs [2]int
	if err := unix.Pipe2(pipeFDs[:], unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	resume = func() { _ = errors.Join(unix.Close(pipeFDs[0]), unix.Close(pipeFDs[1])) }

	// Set up both ends, because the kernel may close them in either order.
	for _, fd := range pipeFDs {
		// F_SETSIG comes first, because the default signal, SIGIO, may kill a process.
		for _, setting := range [][2]int{{unix.F_SETSIG, int(unix.SIGCONT)}, {unix.F_SETOWN, pid}, {unix.F_SETFL, unix.O_ASYNC}} {
			if _, err := unix.FcntlInt(uintptr(fd), setting[0], setting[1]); err != nil {
				resume()
				return nil, err
			}
		}
	}
	return resume, nil
}
