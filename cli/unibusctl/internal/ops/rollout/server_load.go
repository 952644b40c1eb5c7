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

// survivalPeriod is how long a node must serve with a new configuration. A server reports the new digest before it has applied the
// settings, and its node takes a few seconds to notice a failure.
const survivalPeriod = 5 * time.Second

var (
	errServerExited = errors.New("nats-server exited")
	errNotLoaded    = errors.New("nats-server has not loaded the configuration")
)

// serverLoad makes one nats-server load the files on its disk, and checks that it survives them.
type serverLoad struct {
	*healthGate
	host    *remote.Host
	lock    remote.Lock
	restart []string // the units to restart; empty for a reload

	wasUnready bool // the node was out of service already, so only its server is checked

	since   string // when it began, in Unix time by the node's clock; empty before that
	process string // identifies the process that must survive
	digest  string // of the configuration on disk
}

func (l *serverLoad) isReload() bool { return len(l.restart) == 0 }

func (l *serverLoad) run(ctx context.Context) error {
	if err := l.begin(ctx); err != nil {
		return err
	}
	return l.confirm(ctx)
}

func (l *serverLoad) begin(ctx context.Context) error {
	state, err := l.host.Run(ctx, "server_process")
	if err != nil {
		return err
	}
	l.since = state.Get("now")
	l.process = state.Get("process")
	words := []string{"reload"}
	if !l.isReload() {
		words = append([]string{"restart"}, l.restart...)
	}
	l.Infof("%s: %s", l.host.Name, strings.Join(words, " "))
	output, err := l.lock.On(l.host).Change(ctx, words...)
	l.digest = output.Get("config")
	if err == nil && !l.isReload() {
		state, err = l.host.Run(ctx, "server_process")
		l.process = state.Get("process")
	}
	return err
}

// confirm waits until the node has served with the configuration for survivalPeriod.
func (l *serverLoad) confirm(ctx context.Context) error {
	timeout := gateTimeout
	if l.isReload() {
		timeout = 2 * reloadTimeout
	}
	deadline := l.Now().Add(cmp.Or(l.GateTimeout, timeout))
	var servesSince time.Time
	for {
		switch err := l.checkServing(ctx); {
		case err == nil:
			servesSince = cmp.Or(servesSince, l.Now())
			if l.Now().Sub(servesSince) >= survivalPeriod {
				return nil
			}
		case errors.Is(err, errServerExited):
			return err
		case l.Now().Before(deadline):
			servesSince = time.Time{}
		default:
			return err
		}
		if err := stream.Pause(ctx, time.Second); err != nil {
			return err
		}
	}
}

func (l *serverLoad) checkProcess(ctx context.Context) error {
	state, err := l.host.Run(ctx, "server_process")
	if err == nil && (l.process == "" || state.Get("process") != l.process) {
		return errServerExited
	}
	return err
}

func (l *serverLoad) checkServing(ctx context.Context) error {
	if err := l.checkProcess(ctx); err != nil {
		return err
	}
	varz, err := l.endpoints.VarzOf(ctx, l.host.Node) // on a new connection, so this also tries a login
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

// explain adds the server's own error message to a failure.
func (l *serverLoad) explain(ctx context.Context, failure error) error {
	if l.since == "" {
		return failure
	}
	output, _ := l.host.Run(ctx, "server_errors", l.since) // the failure is worth reporting without it
	if message := serverlog.FindFailure(output.All("log")); message != "" {
		return fmt.Errorf("%w (server log: %s)", failure, message)
	}
	return failure
}

// undo loads the files again after they were restored. A server that has outlived a reload is restarted only if another reload
// does not help, because a restart empties its memory streams.
func (l *serverLoad) undo(ctx context.Context) error {
	if l.since == "" {
		return nil
	}
	if l.isReload() && !errors.Is(l.checkProcess(ctx), errServerExited) {
		err := l.run(ctx)
		if err == nil || l.without(l.host.Name).endpoints.AllReady(ctx) != nil { // the cluster may depend on this server
			return err
		}
	}
	l.restart = []string{natsUnit}
	return l.run(ctx)
}
