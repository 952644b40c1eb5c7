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
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/internal/tick"
)

// survivalPeriod is how long a node must keep serving with a new configuration before it counts as working. A server
// reports the new digest before it has applied the settings, and its node takes a few seconds to notice a failure.
const survivalPeriod = 5 * time.Second

var (
	errServerExited = errors.New("nats-server exited")
	errNotLoaded    = errors.New("nats-server still runs its old configuration")
)

// localConfName is how messages refer to a node's local.conf.
const localConfName = "local.conf"

// rejectedReload is the error of a server that has rejected a reload, and still runs as before.
type rejectedReload struct {
	error
	node string
}

// serverLoad makes one nats-server load the files on its disk, and checks that it survives them. Every reload and
// restart of a rollout goes through it.
type serverLoad struct {
	*Rollout
	host    *remote.Host
	restart []string // the units to restart; empty for a reload

	edits          []string // the operator's files that the server loads for the first time
	hasUnseenFiles bool     // the server's files couldn't be read, so any of them may be edited
	isRoutine      bool     // only generated files have changed, so there is no survivalPeriod
	skipsReadiness bool     // check only the server, because its node was out of service, or the caller waits for it

	hasBegun  bool
	before    Process // the server when the load began
	processID string  // of the server process that must survive
	loading   Loading

	servingSince time.Time // when confirm first found the node serving, without an interruption since
}

// newLoad returns the load for a step, which restarts the given units, or reloads the server if there are none.
func (r *Rollout) newLoad(s Step, restart []string) *serverLoad {
	load := &serverLoad{Rollout: r, host: r.hostOf(s), restart: restart, edits: s.edits()}
	load.hasUnseenFiles = s.loadsUnseenFiles && load.isReload()
	load.isRoutine = len(load.edits) == 0 && !load.hasUnseenFiles
	return load
}

// mayStopServer reports whether the load restarts nats-server, or reloads it with a file that could stop it.
func (l *serverLoad) mayStopServer() bool {
	return slices.Contains(l.restart, ServerUnit) || (l.isReload() && !l.isRoutine)
}

// pollInterval returns the pause between two checks of confirm. A routine reload usually takes milliseconds.
func (l *serverLoad) pollInterval() time.Duration {
	if l.isRoutine {
		return recoveryPollInterval
	}
	return gate.PollInterval
}

// begin reloads or restarts the server without waiting for the outcome. It records the expected configuration digest
// and the server's process, for confirm to check.
func (l *serverLoad) begin(ctx context.Context) (err error) {
	node := l.host.Name
	if l.before, err = l.driver.Process(ctx, node); err != nil {
		return err
	}
	l.hasBegun = true

	if l.isReload() {
		l.Infof("%s: reload", node)
		l.processID = l.before.ID
		l.loading, err = l.driver.Reload(ctx, node)
		if isUnchanged := l.loading.Digest == configDigest(l.facts.node(node).Running); err == nil && l.hasUnseenFiles && isUnchanged {
			l.isRoutine = true
		}
		return err
	}

	l.Infof("%s: restart %s", node, strings.Join(l.restart, " "))
	if l.loading, err = l.driver.Restart(ctx, node, l.restart); err != nil {
		return err
	}
	restarted, err := l.driver.Process(ctx, node)
	l.processID = restarted.ID
	return err
}

// runRestart restarts the units, and returns the error for the operator unless all have started.
func (l *serverLoad) runRestart(ctx context.Context) error {
	if err := l.begin(ctx); err != nil {
		return l.failure(ctx, err)
	}

	// Without an edit, the server's process isn't watched, because its node may restart it to repair the store.
	if !l.isRoutine {
		if err := l.confirm(ctx); err != nil {
			return l.failure(ctx, err)
		}
	}

	for _, u := range l.loading.Units {
		if u.State != "active" {
			return bus.E(bus.Unavailable, "a systemd unit did not start on node %s: %s is %s after the restart", l.host.Name, u.Name,
				u.State).WithHint("on %s: journalctl -u %s", l.host.Name, u.Name)
		}
	}
	return nil
}

// checkProcess returns errServerExited unless the server process that begin recorded is still running.
func (l *serverLoad) checkProcess(ctx context.Context) error {
	current, err := l.driver.Process(ctx, l.host.Name)
	if err == nil && (l.processID == "" || current.ID != l.processID) {
		return errServerExited
	}
	return err
}

// explain adds the error message from the server's log to a failure. It returns failure unchanged if the server was
// never asked to load the files, or has logged no error since.
func (l *serverLoad) explain(ctx context.Context, failure error) error {
	if !l.hasBegun {
		return failure
	}
	if message := serverlog.FindFailure(l.driver.ServerErrors(ctx, l.host.Name, l.before)); message != "" {
		return fmt.Errorf("%w (server log: %s)", failure, message)
	}
	return failure
}

func (l *serverLoad) isReload() bool { return len(l.restart) == 0 }

// run reloads or restarts the server, and waits until it has survived the new configuration.
func (l *serverLoad) run(ctx context.Context) error {
	if err := l.begin(ctx); err != nil {
		return err
	}
	return l.confirm(ctx)
}

// confirm waits until the node serves with the new configuration, and unless the load is routine, until it has done so
// for survivalPeriod without interruption. It fails immediately if the server exits, and tolerates other problems until
// a deadline.
func (l *serverLoad) confirm(ctx context.Context) error {
	began := l.Now()
	l.servingSince = time.Time{}
	for {
		switch err := l.checkServing(ctx); {
		case err == nil:
			l.servingSince = cmp.Or(l.servingSince, l.Now())
			if l.isRoutine || l.Now().Sub(l.servingSince) >= survivalPeriod {
				return nil
			}
		case l.Now().Sub(began) < l.gracePeriod(err):
			l.servingSince = time.Time{} // start the survival period again
		default:
			return err
		}
		if err := tick.Pause(ctx, l.pollInterval()); err != nil {
			return err
		}
	}
}

// gracePeriod returns how long after the start of a load confirm tolerates a problem.
func (l *serverLoad) gracePeriod(problem error) time.Duration {
	switch {
	case errors.Is(problem, errServerExited):
		return 0
	case !l.isReload():
		return cmp.Or(l.GateTimeout, gate.DefaultStallTimeout)
	case errors.Is(problem, errNotLoaded):
		return reloadTimeout
	case l.isRoutine:
		return max(l.GateTimeout, recoveryTimeout)
	}
	return cmp.Or(l.GateTimeout, 2*reloadTimeout) // the edit is the likely cause, so don't leave the node broken for long
}

// checkServing returns an error unless the server process is still running, accepts a login and has loaded the expected
// configuration. The node must also be ready, unless skipsReadiness is set.
func (l *serverLoad) checkServing(ctx context.Context) error {
	if err := l.checkProcess(ctx); err != nil {
		return err
	}

	varz, err := l.varzOf(ctx, l.host) // uses a new connection, so this also tests a login
	if err != nil {
		return fmt.Errorf("nats-server does not answer: %w", err)
	}
	if configDigest(varz) != l.loading.Digest {
		return errNotLoaded
	}

	if l.skipsReadiness {
		return nil
	}
	if why := l.WhyNotReady(ctx, l.host); why != "" {
		return errors.New(why)
	}
	return nil
}

// wasRejected reports whether err means that the server has rejected a reload, and still runs as before.
func (l *serverLoad) wasRejected(err error) bool { return l.isReload() && errors.Is(err, errNotLoaded) }

// failure returns the error for the operator after a load that isn't rolled back, or nil if cause is nil. It names the
// edited files, and quotes the server's log.
func (l *serverLoad) failure(ctx context.Context, cause error) error {
	if cause == nil || ctx.Err() != nil || !l.hasBegun {
		return cause
	}

	node := l.host.Name
	cause = l.explain(ctx, cause)
	if l.wasRejected(cause) {
		return bus.E(bus.Conflict, "the reload was rejected on node %s: %w", node, rejectedReload{cause, node}).
			WithHint("undo the edit, or if the setting requires a restart, use unibusctl cluster apply")
	}
	if l.hasUnseenFiles {
		return bus.E(cmp.Or(bus.CodeOf(cause), bus.Unavailable), "%w", cause)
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
func (l *serverLoad) undo(ctx context.Context) error {
	if !l.hasBegun {
		return nil // the server was never asked to load the new files
	}

	if l.isReload() && !errors.Is(l.checkProcess(ctx), errServerExited) {
		err := l.run(ctx)

		// Stop here if the reload has worked. Also stop, with its error, if any other node isn't ready: the cluster may
		// then depend on this server, so it must not be restarted.
		if err == nil || l.Without(l.host.Name).Reach.AllReady(ctx) != nil {
			return err
		}
	}

	if l.isReload() {
		l.restart = []string{ServerUnit}
	}
	return l.run(ctx)
}
