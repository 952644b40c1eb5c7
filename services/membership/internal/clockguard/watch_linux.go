package clockguard

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"unibus.internal/bus/stream"
)

const (
	// pollInterval is how long the server may run on a stepped clock before it is frozen, if the guard gets a CPU in time. A
	// timerfd would be faster, but no test could exercise it without setting the clock of the host.
	pollInterval = 10 * time.Millisecond
	// recheckInterval applies while no peer has confirmed the clock, such as on the first node of a cold start.
	recheckInterval = 2 * time.Second
	// recordTimeout is the longest that a hanging disk or log keeps the server frozen after the verdict.
	recordTimeout = time.Second
)

// Watch guards the server with this pid until ctx ends or it has killed the server. When the clock steps, it freezes the server
// and asks the other nodes. It then kills the server if the new time is wrong, and otherwise lets it continue.
func (g Guard) Watch(ctx context.Context, pid int, log *slog.Logger) error {
	server, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	resume, err := resumeOnExit(pid)
	if err != nil {
		return err
	}
	defer resume()
	last := g.Now()
	lock, err := g.markRunning()
	if err != nil {
		log.Warn("cannot record that the clock guard is running", "err", err)
	}
	defer func() { _ = lock.Close() }() // also safe if it is nil
	if _, _, err := g.readPeers(); err != nil {
		log.Warn("cannot compare the clock with the other nodes", "err", err)
	}
	for v := (verdict{}); !v.isWrong; {
		wasConfirmed := g.waitForDoubt(ctx, last, v.isConfirmed)
		if ctx.Err() != nil {
			break
		}
		step := stepBetween(last, g.Now())
		_ = server.Signal(unix.SIGSTOP) // it only fails if the server has exited
		for last = g.Now(); ; last = g.Now() {
			if v = g.check(ctx); !hasStepped(last, g.Now()) {
				break
			}
		}
		if v.isConfirmed && !wasConfirmed { // the step was a correction, so the server has run on a wrong clock until now
			v.Skew = Skew{At: v.At.Add(-step), Ahead: -step}
		}
		g.applyVerdict(v, server, log)
	}
	return nil
}

// applyVerdict kills or resumes the frozen server. It writes first, because systemd stops the guard when the server exits.
func (g Guard) applyVerdict(v verdict, server *os.Process, log *slog.Logger) {
	signal := unix.SIGCONT
	if v.isWrong {
		signal = unix.SIGKILL
	}
	send := func() { _ = server.Signal(signal) }
	defer send()
	defer time.AfterFunc(recordTimeout, send).Stop()
	if err := g.recordExposure(v); err != nil {
		log.Error("cannot record the wrong clock", "err", err)
	}
	if v.isWrong {
		log.Error("killing nats-server because the clock is wrong", "clock", v.String(), "peers", v.Peers)
		return
	}
	log.Info("the clock has stepped, and nats-server continues", "confirmed", v.isConfirmed, "contradicted_by", v.Peers)
}

// waitForDoubt returns when the clock has stepped since last, when the peers contradict an unconfirmed clock, or when ctx ends. It
// reports whether a peer had confirmed the clock by then.
func (g Guard) waitForDoubt(ctx context.Context, last time.Time, isConfirmed bool) bool {
	trusted, doubt := context.WithCancel(ctx)
	defer doubt()
	var confirmed atomic.Bool
	confirmed.Store(isConfirmed)
	go func() {
		for !confirmed.Load() && stream.Pause(trusted, recheckInterval) == nil {
			v := g.check(trusted)
			confirmed.Store(v.isConfirmed && !hasStepped(last, g.Now()))
			if v.isWrong {
				doubt()
			}
		}
	}()
	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	for trusted.Err() == nil && !hasStepped(last, g.Now()) {
		<-poll.C
	}
	return confirmed.Load()
}

// stepBetween compares the wall clock with the monotonic one. NTP's gradual corrections affect both alike.
func stepBetween(last, now time.Time) time.Duration {
	return now.Round(0).Sub(last.Round(0)) - now.Sub(last)
}

func hasStepped(last, now time.Time) bool {
	return stepBetween(last, now).Abs() > stream.ClockTolerance
}

// resumeOnExit has the kernel send SIGCONT to pid when this process exits, even by SIGKILL, or calls resume. Closing one end of a
// pipe signals the owner of the other end. Both ends are set up, because the kernel may close them in either order.
func resumeOnExit(pid int) (resume func(), err error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, err
	}
	resume = func() { _ = errors.Join(unix.Close(ends[0]), unix.Close(ends[1])) }
	for _, end := range ends {
		// F_SETSIG comes first, because the default signal, SIGIO, may kill a process.
		for _, set := range [][2]int{{unix.F_SETSIG, int(unix.SIGCONT)}, {unix.F_SETOWN, pid}, {unix.F_SETFL, unix.O_ASYNC}} {
			if _, err := unix.FcntlInt(uintptr(end), set[0], set[1]); err != nil {
				resume()
				return nil, err
			}
		}
	}
	return resume, nil
}
