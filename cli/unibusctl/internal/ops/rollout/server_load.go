package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
)

// survivalPeriod is how long a node must keep serving with a new configuration before it counts as working. A server
// reports the new digest before it has applied the settings, and its node takes a few seconds to notice a failure.
const survivalPeriod = 5 * time.Second

var (
	errServerExited = errors.New("nats-server exited")
	errNotLoaded    = errors.New("nats-server has not loaded the configuration")
)

// serverLoad makes one nats-server load the files on its disk, and checks that it survives them.
type serverLoad struct {
	*HealthGate
	host    *remote.Host
	lock    remote.Lock
	restart []string // the units to restart; empty for a reload

	wasUnready bool // the node was already out of service, so only its server is checked

	beganAt   string // Unix time by the node's clock; empty until begin is called
	processID string // identifies the server process that must survive
	digest    string // of the configuration on disk
}

func (l *serverLoad) isReload() bool { return len(l.restart) == 0 }

// run reloads or restarts the server, and waits until it has survived the new configuration.
func (l *serverLoad) run(ctx context.Context) error {
	if err := l.begin(ctx); err != nil {
		return err
	}
	return l.confirm(ctx)
}

// begin reloads or restarts the server without waiting for the outcome. It records the time, the expected configuration
// digest and the server's process, for confirm to check.
func (l *serverLoad) begin(ctx context.Context) error {
	state, err := l.host.Run(ctx, "server_process")
	if err != nil {
		return err
	}
	l.beganAt = state.Get("now") // Unix time by the node's clock
	l.processID = state.Get("process")

	scriptArgs := []string{"reload"}
	if !l.isReload() {
		scriptArgs = append([]string{"restart"}, l.restart...)
	}
	l.Infof("%s: %s", l.host.Name, strings.Join(scriptArgs, " "))
	output, err := l.lock.On(l.host).Change(ctx, scriptArgs...)
	l.digest = output.Get("config") // the digest of the configuration on disk

	// After a restart, it is the new process that has to survive.
	if err == nil && !l.isReload() {
		state, err = l.host.Run(ctx, "server_process")
		l.processID = state.Get("process")
	}
	return err
}

// confirm waits until the node has served with the new configuration for survivalPeriod without interruption. It fails
// immediately if the server exits, and tolerates other problems until a deadline.
func (l *serverLoad) confirm(ctx context.Context) error {
	timeout := defaultStallTimeout
	if l.isReload() {
		timeout = 2 * reloadTimeout
	}
	deadline := l.Now().Add(cmp.Or(l.GateTimeout, timeout))

	var servingSince time.Time
	for {
		switch err := l.checkServing(ctx); {
		case err == nil:
			servingSince = cmp.Or(servingSince, l.Now())
			if l.Now().Sub(servingSince) >= survivalPeriod {
				return nil
			}
		case errors.Is(err, errServerExited):
			return err
		case l.Now().Before(deadline):
			servingSince = time.Time{} // start the survival period again
		default:
			return err
		}
		if err := stream.Pause(ctx, time.Second); err != nil {
			return err
		}
	}
}

// checkProcess returns errServerExited unless the server process that begin recorded is still running.
func (l *serverLoad) checkProcess(ctx context.Context) error {
	state, err := l.host.Run(ctx, "server_process")
	if err == nil && (l.processID == "" || state.Get("process") != l.processID) {
		return errServerExited
	}
	return err
}

// checkServing returns an error unless the server process is still running, accepts a login and has loaded the expected
// configuration. The node must also be ready, unless it wasn't before.
func (l *serverLoad) checkServing(ctx context.Context) error {
	if err := l.checkProcess(ctx); err != nil {
		return err
	}

	varz, err := l.endpoints.VarzOf(ctx, l.host.Node) // uses a new connection, so this also tests a login
	if err != nil {
		return fmt.Errorf("nats-server does not answer: %w", err)
	}
	if configDigest(varz) != l.digest {
		return errNotLoaded
	}

	if why := l.whyNotReady(ctx, l.host); why != "" && !l.wasUnready {
		return errors.New(why)
	}
	return nil
}

// explain adds the error message from the server's log to a failure. It returns failure unchanged if the server was
// never asked to load the files, or has logged no error since.
func (l *serverLoad) explain(ctx context.Context, failure error) error {
	if l.beganAt == "" {
		return failure
	}
	output, _ := l.host.Run(ctx, "server_errors", l.beganAt) // best effort: the failure is worth reporting without the log
	if message := serverlog.FindFailure(output.All("log")); message != "" {
		return fmt.Errorf("%w (server log: %s)", failure, message)
	}
	return failure
}

// undo makes the server load its files again, after the caller has restored the previous ones. If the server survived a
// reload, undo tries another reload first, because a restart empties its memory streams.
//
// l.run reloads the server while l.restart is empty (isReload), and otherwise restarts the units in it.
func (l *serverLoad) undo(ctx context.Context) error {
	if l.beganAt == "" {
		return nil // the server was never asked to load the new files
	}

	if l.isReload() && !errors.Is(l.checkProcess(ctx), errServerExited) {
		err := l.run(ctx)

		// Stop here if the reload has worked. Also stop, with its error, if any other node isn't ready: the cluster may
		// then depend on this server, so it must not be restarted.
		if err == nil || l.without(l.host.Name).endpoints.AllReady(ctx) != nil {
			return err
		}
	}

	// Restart the server.
	l.restart = []string{natsUnit}
	return l.run(ctx)
}
