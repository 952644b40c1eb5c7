package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
)

// This file rolls out an edit of nats.conf. A setting can pass nats-server -t and still stop the server, so each node gets the file
// only after the previous one has survived it. All other changes are applied first, with the old nats.conf, so that rolling the edit
// back never restores access.

// holdSettings keeps the edited nats.conf out of the files that are installed first, so that it can be tried separately
// afterwards, and rolled back if a server fails with it. It returns the steps for all other changes.
func (a *ApplyRun) holdSettings(ctx context.Context) ([]Step, error) {
	oldSettingsByNode := map[string]*string{}
	for _, s := range a.Plan.Steps {
		if s.TriesSettings { // this node is to get the edited file
			oldSettingsByNode[s.Node] = a.factsOf(s).outdatedSettings // the nats.conf that its server runs now
		}
	}
	if len(oldSettingsByNode) == 0 {
		return a.Plan.Steps, nil
	}

	if err := a.staging.HoldBackNATSConf(ctx, oldSettingsByNode); err != nil {
		return nil, err
	}

	// Plan the affected nodes again, without the edit.
	steps := slices.Clone(a.Plan.Steps)
	for _, state := range a.staging.Nodes() {
		if i := slices.IndexFunc(steps, func(s Step) bool { return s.Node == state.Host.Name }); steps[i].TriesSettings {
			n := a.factsOf(steps[i])
			n.NodeState = state
			n.outdatedSettings = nil
			steps[i] = a.facts.join.adjust(n, a.facts.planNode(n)) // adjust adds what a joining node requires
		}
	}
	return steps, nil
}

// rollOutSettings gives the edited nats.conf to the nodes that need it, one at a time, after all other changes.
// firstPass holds the steps that carried out those other changes, in the same order as the plan's steps.
func (a *ApplyRun) rollOutSettings(ctx context.Context, lock remote.Lock, firstPass []Step) error {
	for i, s := range a.Plan.Steps {
		if !s.TriesSettings {
			continue
		}

		// Test the edit with the node's own nats-server, without changing anything yet.
		trial, err := a.staging.TrySettings(ctx, s.Node)
		if err != nil {
			return stoppedAt(s.Node, err)
		}

		// Note if the node was out of service before this run. That doesn't apply if the whole cluster was down,
		// because the first pass has then started it.
		load := a.newLoad(a.factsOf(s).Host, lock, []string{nodeconf.CommonFile})
		load.skipsReadiness = s.isDown && !a.facts.isClusterDown

		// By default, the server reloads. If the plan includes a restart, there are three reasons to do it now.
		if s.restartsServer() &&
			(trial.WhyRestart != "" || // the edit can't be reloaded
				a.facts.restartsForSettings || // the operator passed --restart
				!firstPass[i].restartsServer()) { // the first pass left the restart to this one
			load.restart = []string{natsUnit}
		}

		if err := a.installSettingsOrRollBack(ctx, load); err != nil {
			return err
		}
	}
	return nil
}

// installSettingsOrRollBack installs the edited nats.conf on one node, loads it, and checks that the node keeps
// working. If it doesn't, it restores the previous file and returns an error.
func (a *ApplyRun) installSettingsOrRollBack(ctx context.Context, load *serverLoad) error {
	node := load.host.Name
	if err := a.waitUntilSpareable(ctx, load); err != nil { // until the cluster would survive losing this node
		return stoppedAt(node, err)
	}

	// After a reload, the doctor checks test that users can log in. Use them only if they pass beforehand, so that the
	// edit isn't blamed for an earlier failure. If they have just passed for the previous node (hasPassedDoctor), that
	// is proof enough.
	willCheckLogins := load.isReload() && (a.hasPassedDoctor || a.passesDoctor(ctx))

	// Install, load and verify. Any error leads to the rollback at the end.
	a.Infof("%s: trying the edited nats.conf", node)
	err := a.staging.InstallSettings(ctx, load.lock, node)
	if err == nil {
		err = load.run(ctx)
	}
	if err == nil && willCheckLogins {
		err = a.waitForDoctor(ctx)
	}
	if err == nil && !load.isReload() {
		// After a restart, wait for the whole cluster. If that fails, a rollback would restart this node again, which
		// is safe only if the cluster can do without it. If it can't, give up without a rollback.
		if err = a.WaitUntilHealthy(ctx, "" /* exceptNode */); err != nil && a.waitUntilSpareable(ctx, load) != nil {
			return stoppedAt(node, err)
		}
	}

	// Roll back, even if ctx has been canceled.
	if err != nil {
		return &term.OutcomeError{Err: a.restoreSettings(context.WithoutCancel(ctx), load, err)}
	}
	a.hasPassedDoctor = willCheckLogins // for the next node
	return nil
}

// doctorTimeout is how long the checks of `unibusctl doctor` may take to pass, before or after a reload.
const doctorTimeout = time.Minute

func (a *ApplyRun) passesDoctor(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	return a.runDoctor(ctx, "") == nil
}

// waitForDoctor waits until the checks of `unibusctl doctor` pass. Unlike /healthz, they test whether users can log in.
// On timeout it returns the first error, because the last may only say that time ran out.
func (a *ApplyRun) waitForDoctor(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	firstErr := a.runDoctor(ctx, "")
	for err := firstErr; err != nil; err = a.runDoctor(ctx, "") {
		if stream.Pause(ctx, time.Second) != nil {
			return firstErr
		}
	}
	return nil
}

// waitUntilSpareable waits until the cluster would survive the loss of the node that is about to load an edited
// file. Even a reload can stop the server, so the node must not have the only complete copy of a stream, which
// checkSafeToStop verifies.
func (a *ApplyRun) waitUntilSpareable(ctx context.Context, load *serverLoad) error {
	if !load.isReload() {
		if err := a.WaitUntilHealthy(ctx, load.host.Name); err != nil {
			return err
		}
		return a.checkSafeToStop(ctx, load.host.Name)
	}

	// For a reload, the nodes only need to be ready, because the edit may be the fix for whatever else is wrong. If
	// this node is already out of service, don't wait at all.
	if load.skipsReadiness {
		return a.checkSafeToStop(ctx, load.host.Name)
	}
	for _, n := range a.facts.nodes {
		if why := a.waitUntilReady(ctx, n.Host); why != "" {
			return bus.E(bus.Unavailable, "an edit of %s needs all nodes to be healthy, but node %s is not: %s",
				load.edits[0], n.Host.Name, why).WithHint("unibusctl status")
		}
	}
	return a.checkSafeToStop(ctx, load.host.Name)
}

// nodesWithEdit returns the nodes that still run the edited nats.conf after it has failed on the node named failed. The
// steps run in order, so those are the nodes before the failed one, and the nodes that had no need to try the file
// (TriesSettings is false) because they already had it.
func (p Plan) nodesWithEdit(failed string) (names []string) {
	failedIndex := slices.IndexFunc(p.Steps, func(s Step) bool { return s.Node == failed })
	for i, s := range p.Steps {
		if i < failedIndex || !s.TriesSettings {
			names = append(names, s.Node)
		}
	}
	return names
}

// cancelRestarts cleans up after a failed edit of nats.conf. It removes the marks on the nodes that say that a restart
// is due, which would turn the next reload into a restart. It does so on every node that was to get the edit, because
// an edit that was staged beforehand has marked even those that never tried it.
func (a *ApplyRun) cancelRestarts(ctx context.Context, lock remote.Lock) error {
	var errs []error
	for _, s := range a.Plan.Steps {
		if s.TriesSettings {
			_, err := lock.On(a.factsOf(s).Host).Change(ctx, "unmark_due", deploy.ConfigMark)
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// restoreSettings rolls a node back to its previous nats.conf after the edited file failed with cause. It always
// returns an error, which tells the operator what failed and what is still in effect.
func (a *ApplyRun) restoreSettings(ctx context.Context, load *serverLoad, cause error) error {
	node := load.host.Name
	wasRejected := load.wasRejected(cause)
	cause = load.explain(ctx, cause)

	a.Infof("%s: restoring the previous nats.conf", node)
	err := a.staging.RestoreSettings(ctx, load.lock, node)
	if err == nil {
		err = load.undo(ctx)
	}

	// Clean up the restart marks and the record of what was applied.
	otherChanges := slices.DeleteFunc(slices.Clone(a.Plan.Changes),
		func(c applied.Change) bool { return c.Item.Kind() == applied.NATSConf })
	editedNodes := a.Plan.nodesWithEdit(node) // the nodes that still run the edited file
	err = errors.Join(err, a.cancelRestarts(ctx, load.lock))
	if err := errors.Join(err, a.staging.RecordUndoneNATSConf(ctx, load.lock, node, otherChanges, editedNodes)); err != nil {
		return bus.E(bus.Unavailable, "the edited nats.conf failed on %s: %w. The rollback did not finish: %w", node, cause, err).
			WithHint("undo the edit, then run: unibusctl cluster apply")
	}

	outcome := fmt.Sprintf("%s is serving with its previous nats.conf again, and the rollout stopped there", node)
	if len(editedNodes) > 0 {
		outcome += ". The edit is still in effect on " + strings.Join(editedNodes, " and ")
	}
	if len(otherChanges) > 0 {
		outcome += ". The other changes remain in effect"
	}

	failure := bus.E(bus.Invalid, "the edited nats.conf failed on %s: %w. %s", node, cause, outcome)
	if wasRejected {
		return failure.WithHint("correct nats.conf, or if the setting needs a restart, run: unibusctl cluster apply --restart")
	}
	return failure.WithHint("correct nats.conf, then run: unibusctl cluster apply")
}

// reviveServers restarts the servers that a bad configuration file has stopped.
func (a *ApplyRun) reviveServers(ctx context.Context, lock remote.Lock, steps []Step) error {
	var loads []*serverLoad
	for _, s := range steps {
		if s.revivesServer {
			loads = append(loads, &serverLoad{HealthGate: a.HealthGate, host: a.factsOf(s).Host, lock: lock, restart: s.Restart})
		}
	}

	// Start all of them before waiting for any, because none can become ready without a quorum.
	for _, phase := range []func(*serverLoad, context.Context) error{(*serverLoad).begin, (*serverLoad).confirm} {
		for _, load := range loads {
			if err := phase(load, ctx); err != nil {
				return stoppedAt(load.host.Name, load.explain(ctx, err))
			}
		}
	}
	return nil
}
