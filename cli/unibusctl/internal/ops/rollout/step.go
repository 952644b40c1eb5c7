package rollout

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file carries out one node's step: it waits until the cluster can spare the node, reloads or restarts it, and
// verifies the outcome.

// reload makes a node's server load its new files, and waits until the node is ready again.
func (r *Rollout) reload(ctx context.Context, s Step) error {
	load := r.newLoad(s, nil /* restart */)
	load.skipsReadiness = s.isDown // don't wait for a node that was already down

	// An application may have created streams in a removed account since the plan was made.
	if r.hasChange(applied.Account, applied.Ends) {
		if _, err := r.checkConfigOf(ctx, load.host, "reload"); err != nil {
			return err
		}
	}

	// A reload of generated files doesn't take the node out of service.
	if !load.isRoutine {
		if err := r.waitUntilSpareable(ctx, load); err != nil {
			return err
		}
	}
	if s.loadsNATSConf {
		return r.tryNATSConf(ctx, load)
	}
	if err := load.run(ctx); err != nil {
		return load.failure(ctx, err)
	}

	// After a change of keys or CAs, run the full readiness check, because only that tests whether users can still log
	// in. It can't pass while a node is down, so in that case it is enough that this node is ready.
	isAnyDown := slices.ContainsFunc(r.Plan.Steps, func(other Step) bool { return other.isDown })
	changesTrust := r.hasChange(applied.Key, applied.Alters) || r.hasChange(applied.CA, applied.Alters)
	if changesTrust && !isAnyDown {
		return r.WaitUntilHealthy(ctx, "" /* exceptNode */)
	}
	return nil
}

// restart restarts the step's units once the other nodes are healthy, and waits until all are healthy again.
func (r *Rollout) restart(ctx context.Context, s Step) error {
	load := r.newLoad(s, s.Restart)
	if err := r.waitUntilSpareable(ctx, load); err != nil {
		return err
	}
	if s.restartsServer() { // applications may have created streams since the plan was made
		if _, err := r.checkConfigOf(ctx, load.host, "restart"); err != nil {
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
	if err := r.waitAfterRestart(ctx, load); err != nil || !s.restartsServer() {
		return err
	}
	return r.checkCertificatesLoaded(ctx, load.host)
}

// waitAfterRestart waits until all nodes are healthy. If the node that has just loaded an edit stays out of service, the
// error names the edited file.
func (r *Rollout) waitAfterRestart(ctx context.Context, load *serverLoad) error {
	err := r.WaitUntilHealthy(ctx, "" /* exceptNode */)
	if err != nil && !load.isRoutine && r.whyNotReady(ctx, load.host) != "" {
		return load.failure(ctx, err)
	}
	return err
}

// waitUntilSpareable waits until the cluster would survive the loss of the node that is about to restart, or to load an
// edited file. Even a reload can stop the server, so the node must not have the only complete copy of a stream.
func (r *Rollout) waitUntilSpareable(ctx context.Context, load *serverLoad) error {
	var err error
	switch {
	case !load.isReload():
		err = r.WaitUntilHealthy(ctx, load.host.Name)
	case !load.skipsReadiness: // otherwise this node is already out of service
		err = r.waitUntilAllReady(ctx, load.edits[0]) // no more, because the edit may be the fix for whatever else is wrong
	}
	if err != nil || !load.affectsServer() {
		return err
	}
	return r.checkSafeToStop(ctx, load.host.Name)
}

// waitUntilAllReady waits until every node is ready, so that a server can load the edited file.
func (r *Rollout) waitUntilAllReady(ctx context.Context, editedFile string) error {
	for _, n := range r.facts.Nodes {
		if why := r.waitUntilReady(ctx, n.Host); why != "" {
			return bus.E(bus.Unavailable, "an edit of %s needs all nodes to be healthy, but node %s is not: %s",
				editedFile, n.Host.Name, why).WithHint("unibusctl status")
		}
	}
	return nil
}

// checkCertificatesLoaded returns an error unless a node's server uses the certificates on its disk.
func (r *Rollout) checkCertificatesLoaded(ctx context.Context, h *remote.Host) error {
	staleCerts, err := r.describeStaleCerts(ctx, h)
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
	return pollUntilOK(ctx, certLoadTimeout, func(ctx context.Context) error { return checkServedCerts(ctx, r.inventory, h, onDisk) })
}
