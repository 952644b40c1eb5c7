package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file rolls out an edit of nats.conf. A setting can pass nats-server -t and still stop the server, so each node gets the file
// only after the previous one has survived it. All other changes are applied first, with the old nats.conf, so that rolling the edit
// back never restores access.

// holdSettings takes the edit out of the files to install, and returns the steps for all other changes.
func (a *Application) holdSettings(ctx context.Context) ([]Step, error) {
	held := map[string]*string{}
	for _, s := range a.Plan.Steps {
		if s.TriesSettings {
			held[s.Node] = a.factsOf(s).outdatedSettings
		}
	}
	if len(held) == 0 {
		return a.Plan.Steps, nil
	}
	if err := a.staging.HoldSettings(ctx, held); err != nil {
		return nil, err
	}
	steps := slices.Clone(a.Plan.Steps)
	for _, state := range a.staging.Nodes() {
		if i := slices.IndexFunc(steps, func(s Step) bool { return s.Node == state.Host.Name }); steps[i].TriesSettings {
			n := a.factsOf(steps[i])
			n.NodeState = state
			n.outdatedSettings = nil // these steps leave out the edit
			steps[i] = a.facts.join.adjust(n, a.facts.planNode(n))
		}
	}
	return steps, nil
}

// rollOutSettings gives the held nodes the edit. done has the steps that holdSettings returned.
func (a *Application) rollOutSettings(ctx context.Context, lock remote.Lock, done []Step) error {
	for i, s := range a.Plan.Steps {
		if !s.TriesSettings {
			continue
		}
		trial, err := a.staging.TrySettings(ctx, s.Node)
		if err != nil {
			return stoppedAt(s.Node, err)
		}
		load := &serverLoad{healthGate: a.healthGate, host: a.factsOf(s).Host, lock: lock, wasUnready: s.isDown && !a.facts.isStopped}
		if s.restartsServer() && (trial.WhyRestart != "" || a.facts.restartsForSettings || !done[i].restartsServer()) {
			load.restart = []string{natsUnit}
		}
		if err := a.trySettings(ctx, load); err != nil {
			return err
		}
	}
	return nil
}

func (a *Application) trySettings(ctx context.Context, load *serverLoad) error {
	node := load.host.Name
	if err := a.waitUntilSpared(ctx, load); err != nil {
		return stoppedAt(node, err)
	}
	checksLogins := load.isReload() && (a.hasPassedDoctor || a.passesDoctor(ctx)) // an earlier failure is not the fault of the edit
	a.Infof("%s: trying the edited nats.conf", node)
	err := a.staging.InstallSettings(ctx, load.lock, node)
	if err == nil {
		err = load.run(ctx)
	}
	if err == nil && checksLogins {
		err = a.waitForDoctor(ctx)
	}
	if err == nil && !load.isReload() {
		// A rollback restarts the node again, which is only safe if the other nodes are healthy.
		if err = a.waitUntilHealthy(ctx, ""); err != nil && a.waitUntilSpared(ctx, load) != nil {
			return stoppedAt(node, err)
		}
	}
	if err != nil {
		return &term.OutcomeError{Err: a.restoreSettings(context.WithoutCancel(ctx), load, err)}
	}
	a.hasPassedDoctor = checksLogins
	return nil
}

// doctorPatience is how long the checks of unibusctl doctor may take to pass around a reload.
const doctorPatience = time.Minute

func (a *Application) passesDoctor(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, doctorPatience)
	defer cancel()
	return a.runDoctor(ctx, "") == nil
}

// waitForDoctor waits until the checks of unibusctl doctor pass. Unlike readiness, they try whether users can log in.
func (a *Application) waitForDoctor(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, doctorPatience)
	defer cancel()
	first := a.runDoctor(ctx, "") // the last error may only say that the time is up
	for err := first; err != nil; err = a.runDoctor(ctx, "") {
		if stream.Pause(ctx, time.Second) != nil {
			return first
		}
	}
	return nil
}

// waitUntilSpared waits until the cluster would survive the loss of the node. A reload only needs the nodes to be ready, because
// the edit may be the cure for whatever else is wrong. It can still stop the server, which must not have the only copy of a stream.
func (a *Application) waitUntilSpared(ctx context.Context, load *serverLoad) error {
	if !load.isReload() {
		if err := a.waitUntilHealthy(ctx, load.host.Name); err != nil {
			return err
		}
		return a.checkMayStop(ctx, load.host.Name)
	}
	if load.wasUnready {
		return a.checkMayStop(ctx, load.host.Name)
	}
	for _, n := range a.facts.nodes {
		if why := a.waitUntilReady(ctx, n.Host); why != "" {
			return bus.E(bus.Unavailable, "an edit of nats.conf needs all nodes to be healthy, but node %s is not: %s",
				n.Host.Name, why).WithHint("unibusctl status")
		}
	}
	return a.checkMayStop(ctx, load.host.Name)
}

// nodesWithEdit returns the nodes that still run the edited nats.conf after it has failed on one.
func (p Plan) nodesWithEdit(failed string) (names []string) {
	last := slices.IndexFunc(p.Steps, func(s Step) bool { return s.Node == failed })
	for i, s := range p.Steps {
		if i < last || !s.TriesSettings {
			names = append(names, s.Node)
		}
	}
	return names
}

// cancelRestarts removes the marks that a failed edit has left, which would turn the next reload into a restart. A staged edit has
// also marked the nodes that never tried it.
func (a *Application) cancelRestarts(ctx context.Context, lock remote.Lock) error {
	var errs []error
	for _, s := range a.Plan.Steps {
		if s.TriesSettings {
			_, err := lock.On(a.factsOf(s).Host).Change(ctx, "unmark_due", deploy.ConfigMark)
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// restoreSettings brings a node back with its previous nats.conf, and returns the error for the operator.
func (a *Application) restoreSettings(ctx context.Context, load *serverLoad, cause error) error {
	node := load.host.Name
	wasRejected := load.isReload() && errors.Is(cause, errNotLoaded)
	cause = load.explain(ctx, cause)
	a.Infof("%s: restoring the previous nats.conf", node)
	err := a.staging.RestoreSettings(ctx, load.lock, node)
	if err == nil {
		err = load.undo(ctx)
	}
	others := slices.DeleteFunc(slices.Clone(a.Plan.Changes), func(c applied.Change) bool { return c.Item.Kind() == applied.NATSConf })
	edited := a.Plan.nodesWithEdit(node)
	err = errors.Join(err, a.cancelRestarts(ctx, load.lock))
	if err := errors.Join(err, a.staging.RecordRestoredSettings(ctx, load.lock, node, others, edited)); err != nil {
		return bus.E(bus.Unavailable, "the edited nats.conf failed on %s: %w. The rollback did not finish: %w", node, cause, err).
			WithHint("undo the edit, then run: unibusctl cluster apply")
	}
	outcome := fmt.Sprintf("%s is serving with its previous nats.conf again, and the rollout stopped there", node)
	if len(edited) > 0 {
		outcome += ". The edit is still in effect on " + strings.Join(edited, " and ")
	}
	if len(others) > 0 {
		outcome += ". The other changes remain in effect"
	}
	failure := bus.E(bus.Invalid, "the edited nats.conf failed on %s: %w. %s", node, cause, outcome)
	if wasRejected {
		return failure.WithHint("correct nats.conf, or if the setting needs a restart, run: unibusctl cluster apply --restart")
	}
	return failure.WithHint("correct nats.conf, then run: unibusctl cluster apply")
}

// reviveServers restarts the servers that a bad file has stopped. They start together, because none is ready without a quorum.
func (a *Application) reviveServers(ctx context.Context, lock remote.Lock, steps []Step) error {
	var loads []*serverLoad
	for _, s := range steps {
		if s.revives {
			loads = append(loads, &serverLoad{healthGate: a.healthGate, host: a.factsOf(s).Host, lock: lock, restart: s.Restart})
		}
	}
	for _, phase := range []func(*serverLoad, context.Context) error{(*serverLoad).begin, (*serverLoad).confirm} {
		for _, load := range loads {
			if err := phase(load, ctx); err != nil {
				return stoppedAt(load.host.Name, load.explain(ctx, err))
			}
		}
	}
	return nil
}
