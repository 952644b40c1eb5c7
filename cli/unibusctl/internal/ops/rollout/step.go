package rollout

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
)

// This file carries out one node's step: it waits until the cluster can spare the node, reloads or restarts it, and
// verifies the outcome.

// reloadIfPlanned reloads the step's server, unless its new files are only for services that poll them.
func (r *Rollout) reloadIfPlanned(ctx context.Context, s Step) error {
	if !s.Reload {
		return nil
	}
	return r.reload(ctx, s)
}

// reload makes a node's server load its new files, and waits until the node is ready again.
func (r *Rollout) reload(ctx context.Context, s Step) error {
	load := r.newLoad(s, nil /* restart */)
	load.skipsReadiness = s.isDown // don't wait for a node that was already down
	if p := r.facts.preset; p != nil && p.gate == noGate {
		return r.loadByReload(ctx, s, load)
	}

	if err := r.waitUntilSpareable(ctx, load); err != nil {
		return err
	}
	if r.facts.preset != nil {
		return r.reloadStaged(ctx, s, load)
	}

	// An application may have created streams in a removed account since the plan was made.
	if r.hasChange(applied.Account, applied.Ends) {
		running, err := r.SurveyAccounts(ctx)
		if err != nil {
			return err
		}
		if err := r.checkReloadOn(ctx, load.host, running); err != nil {
			return err
		}
	}
	if err := r.loadByReload(ctx, s, load); err != nil {
		return err
	}

	// After a change of keys or CAs, run the full readiness check, because only that tests whether users can still log
	// in. It can't pass while a node is down, so in that case it is enough that this node is ready.
	isAnyDown := slices.ContainsFunc(r.Plan.Steps, func(other Step) bool { return other.isDown })
	changesTrust := r.hasChange(applied.Key, applied.Alters) || r.hasChange(applied.CA, applied.Alters)
	if changesTrust && !isAnyDown && !s.loadsNATSConf {
		return r.WaitUntilHealthy(ctx, "" /* exceptNode */)
	}
	return nil
}

// loadByReload reloads a step's server, and returns the error for the operator if it doesn't survive that.
func (r *Rollout) loadByReload(ctx context.Context, s Step, load *serverLoad) error {
	if s.loadsNATSConf {
		return r.tryNATSConf(ctx, load)
	}
	return load.failure(ctx, load.run(ctx))
}

// restart restarts the step's units once the other nodes are healthy, and waits until all are healthy again.
func (r *Rollout) restart(ctx context.Context, s Step) error {
	load := r.newLoad(s, s.Restart)
	if err := r.waitUntilSpareable(ctx, load); err != nil {
		return err
	}
	if s.restartsServer() { // applications may have created streams since the plan was made
		running, err := r.SurveyAccounts(ctx)
		if err != nil {
			return err
		}
		if err := r.checkAccountsOn(ctx, load.host, running); err != nil {
			return err
		}
	}
	if s.loadsNATSConf {
		load.skipsReadiness = s.isDown
		return r.tryNATSConf(ctx, load)
	}

	load.skipsReadiness = true // WaitUntilHealthy follows, and waits for as long as replicas make progress
	if err := load.runRestart(ctx); err != nil {
		return err
	}
	if err := r.waitUntilHealthyAfter(ctx, load); err != nil || !s.restartsServer() {
		return err
	}
	return r.checkCertificatesLoaded(ctx, load.host)
}

// waitUntilHealthyAfter waits until all nodes are healthy. If the node that has just loaded an edit stays out of service, the
// error names the edited file.
func (r *Rollout) waitUntilHealthyAfter(ctx context.Context, load *serverLoad) error {
	err := r.WaitUntilHealthy(ctx, "" /* exceptNode */)
	if err != nil && !load.isRoutine && r.WhyNotReady(ctx, load.host) != "" {
		return load.failure(ctx, err)
	}
	return err
}

// waitUntilSpareable waits until the cluster would survive the loss of the load's node. Even a reload can stop the
// server if it loads an edited file, so the node must then not have the only complete copy of a stream.
func (r *Rollout) waitUntilSpareable(ctx context.Context, load *serverLoad) error {
	if err := r.waitForOthers(ctx, load); err != nil {
		return err
	}
	if !load.mayStopServer() {
		return nil
	}
	return r.CheckSafeToStop(ctx, load.host.Name)
}

// waitForOthers waits until the nodes are as healthy as the load needs them to be.
func (r *Rollout) waitForOthers(ctx context.Context, load *serverLoad) error {
	p := r.facts.preset
	switch {
	case !load.isReload(), p != nil && p.gate == allHealthy:
		return r.WaitUntilHealthy(ctx, load.host.Name)
	case p != nil:
		return pollUntilOK(ctx, recoveryTimeout, r.Reach.AllReady)
	case load.isRoutine: // a reload of generated files doesn't take the node out of service
		return nil
	case load.skipsReadiness: // the node is already out of service
		return nil
	}

	// The nodes only need to be ready, because the edit may be the fix for whatever else is wrong.
	for _, n := range r.facts.Nodes {
		if why := r.waitUntilReady(ctx, n.Host); why != "" {
			return bus.E(bus.Unavailable, "an edit of %s needs all nodes to be healthy, but node %s is not: %s",
				load.edits[0], n.Host.Name, why).WithHint("unibusctl status")
		}
	}
	return nil
}

// checkCertificatesLoaded returns an error unless a node's server uses the certificates on its disk.
func (r *Rollout) checkCertificatesLoaded(ctx context.Context, h *remote.Host) error {
	staleCerts, err := describeStaleCerts(ctx, r.Cluster, h)
	if err != nil || staleCerts == "" {
		return err
	}
	return bus.E(bus.Conflict, "the new TLS certificates were not loaded: nats-server on %s %s", h.Name, staleCerts).
		WithHint("on %s: journalctl -u unibus-nats", h.Name)
}

// waitForCertificates waits until the node serves the certificates on its disk. The membership service can't be told to
// reload: it polls its certificate file.
func (r *Rollout) waitForCertificates(ctx context.Context, s Step) error {
	h := r.hostOf(s)
	onDisk, err := readDiskCerts(ctx, h)
	if err != nil {
		return err
	}
	return pollUntilOK(ctx, certLoadTimeout, func(ctx context.Context) error { return checkServedCerts(ctx, r.Cluster, h, onDisk) })
}

// waitUntilReady waits up to recoveryTimeout for the node to be ready. It returns "" on success, and otherwise the
// reason why it isn't.
func (r *Rollout) waitUntilReady(ctx context.Context, h *remote.Host) string {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for {
		if why := r.WhyNotReady(ctx, h); why == "" || tick.Pause(ctx, gate.PollInterval) != nil {
			return why
		}
	}
}
