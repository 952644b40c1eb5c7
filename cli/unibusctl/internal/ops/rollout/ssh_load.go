package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/internal/natsd/stream"
)

// sshLoad makes one nats-server load the files on its disk, and checks that it survives them. This package's
// reloads and restarts over ssh all go through it.
type sshLoad struct {
	*HealthGate
	host    *remote.Host
	lock    remote.Lock
	restart []string // the units to restart; empty for a reload

	edits          []string // the operator's files that the server loads for the first time
	isRoutine      bool     // only generated files have changed, so there is no survivalPeriod
	skipsReadiness bool     // check only the server, because its node was out of service, or the caller waits for it

	beganAt   string        // Unix time by the node's clock; empty until the load has begun
	processID string        // identifies the server process that must survive
	digest    string        // of the configuration on disk
	units     []remote.Unit // their states after a restart
}

// newLoad returns a reload of node h's server, which loads the given edited files.
func (g *HealthGate) newSSHLoad(h *remote.Host, lock remote.Lock, edits []string) *sshLoad {
	return &sshLoad{HealthGate: g, host: h, lock: lock, edits: edits, isRoutine: len(edits) == 0}
}

// CheckServerConf returns an error if node h's server must not load the files on its disk. It also returns the
// operator's files among them that the server hasn't loaded yet.
func (g *HealthGate) CheckServerConf(ctx context.Context, h *remote.Host) (edits []string, err error) {
	if h.IsLocal() { // a directory has no node script
		return nil, nil
	}

	varz, _ := g.endpoints.VarzOf(ctx, h.Node) // the server may be down, or its certificate may have expired
	conf, err := deploy.ReadServerConf(ctx, h, varz)
	if err != nil {
		return nil, err
	}
	return conf.Edits(), conf.Check(ctx, g.Console, g.inventory)
}

func (l *sshLoad) isReload() bool { return len(l.restart) == 0 }

// run reloads or restarts the server, and waits until it has survived the new configuration.
func (l *sshLoad) run(ctx context.Context) error {
	if err := l.begin(ctx); err != nil {
		return err
	}
	return l.confirm(ctx)
}

// begin reloads or restarts the server without waiting for the outcome. It records the time, the expected configuration
// digest and the server's process, for confirm to check.
func (l *sshLoad) begin(ctx context.Context) error {
	if err := l.noteStart(ctx); err != nil {
		return err
	}

	scriptArgs := []string{"reload"}
	if !l.isReload() {
		scriptArgs = append([]string{"restart"}, l.restart...)
	}
	l.Infof("%s: %s", l.host.Name, strings.Join(scriptArgs, " "))
	output, err := l.lock.On(l.host).Change(ctx, scriptArgs...)
	l.digest = output.Get("config") // the digest of the configuration on disk
	l.units = output.Units()

	// After a restart, it is the new process that has to survive.
	if err == nil && !l.isReload() {
		output, err = l.host.Run(ctx, "server_process")
		l.processID = output.Get("process")
	}
	return err
}

// noteStart records the node's time and its server's process.
func (l *sshLoad) noteStart(ctx context.Context) error {
	state, err := l.host.Run(ctx, "server_process")
	l.beganAt = state.Get("now")
	l.processID = state.Get("process")
	return err
}

// confirm waits until the node serves with the new configuration, and unless the load is routine, until it has done so
// for survivalPeriod without interruption. It fails immediately if the server exits, and tolerates other problems until
// a deadline.
func (l *sshLoad) confirm(ctx context.Context) error {
	began := l.Now()
	var servingSince time.Time
	for {
		switch err := l.checkServing(ctx); {
		case err == nil:
			servingSince = cmp.Or(servingSince, l.Now())
			if l.isRoutine || l.Now().Sub(servingSince) >= survivalPeriod {
				return nil
			}
		case l.Now().Sub(began) < l.gracePeriod(err):
			servingSince = time.Time{} // start the survival period again
		default:
			return err
		}
		if err := stream.Pause(ctx, gatePollInterval); err != nil {
			return err
		}
	}
}

// gracePeriod returns how long after the start of a load confirm tolerates a problem.
func (l *sshLoad) gracePeriod(problem error) time.Duration {
	switch {
	case errors.Is(problem, errServerExited):
		return 0
	case !l.isReload():
		return cmp.Or(l.GateTimeout, defaultStallTimeout)
	case errors.Is(problem, errNotLoaded):
		return reloadTimeout
	case l.isRoutine:
		return max(l.GateTimeout, recoveryTimeout)
	}
	return cmp.Or(l.GateTimeout, 2*reloadTimeout) // the edit is the likely cause, so don't leave the node broken for long
}

// checkProcess returns errServerExited unless the server process that begin recorded is still running.
func (l *sshLoad) checkProcess(ctx context.Context) error {
	state, err := l.host.Run(ctx, "server_process")
	if err == nil && (l.processID == "" || state.Get("process") != l.processID) {
		return errServerExited
	}
	return err
}

// checkServing returns an error unless the server process is still running, accepts a login and has loaded the expected
// configuration. The node must also be ready, unless skipsReadiness is set.
func (l *sshLoad) checkServing(ctx context.Context) error {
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

	if l.skipsReadiness {
		return nil
	}
	if why := l.whyNotReady(ctx, l.host); why != "" {
		return errors.New(why)
	}
	return nil
}

// explain adds the error message from the server's log to a failure. It returns failure unchanged if the server was
// never asked to load the files, or has logged no error since.
func (l *sshLoad) explain(ctx context.Context, failure error) error {
	if l.beganAt == "" {
		return failure
	}
	output, _ := l.host.Run(ctx, "server_errors", l.beganAt) // best effort: the failure is worth reporting without the log
	if message := serverlog.FindFailure(output.All("log")); message != "" {
		return fmt.Errorf("%w (server log: %s)", failure, message)
	}
	return failure
}

// wasRejected reports whether err means that the server has rejected a reload, and still runs as before.
func (l *sshLoad) wasRejected(err error) bool { return l.isReload() && errors.Is(err, errNotLoaded) }

// failure returns the error for the operator after a load that isn't rolled back, or nil if cause is nil. It names the
// edited files, and quotes the server's log.
func (l *sshLoad) failure(ctx context.Context, cause error) error {
	if cause == nil || ctx.Err() != nil || l.beganAt == "" {
		return cause
	}

	node := l.host.Name
	cause = l.explain(ctx, cause)
	if l.wasRejected(cause) {
		return bus.E(bus.Conflict, "the reload was rejected on node %s: %w", node, cause).
			WithHint("undo the edit, or if the setting requires a restart, use unibusctl cluster apply")
	}
	if len(l.edits) == 0 {
		return bus.E(bus.Unavailable, "%w", cause).WithHint("on %s: journalctl -u 'unibus-*'", node)
	}

	failure := bus.E(bus.Invalid, "the edited %s failed on %s: %w", strings.Join(l.edits, " or "), node, cause)
	if !slices.Contains(l.edits, localConfName) {
		return failure.WithHint("correct nats.conf, and run unibusctl cluster apply")
	}
	return failure.WithHint("correct %s on %s and on any other node with the same edit. If %s stays down, run there: systemctl restart unibus-nats",
		path.Join(l.host.EtcDir, nodeconf.LocalConf), node, node)
}

// undo makes the server load its files again, after the caller has restored the previous ones. If the server survived a
// reload, undo tries another reload first, because a restart empties its memory streams.
//
// l.run reloads the server while l.restart is empty (isReload), and otherwise restarts the units in it.
func (l *sshLoad) undo(ctx context.Context) error {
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
	l.restart = []string{ServerUnit}
	return l.run(ctx)
}
