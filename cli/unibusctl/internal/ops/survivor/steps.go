package survivor

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	pollInterval   = time.Second
	reportInterval = 30 * time.Second
	// compareTimeout is how long the replicas may take to reach their recorded positions in a healthy cluster.
	compareTimeout = time.Minute
)

// run carries out the plan for the nodes that f describes. Every step can be repeated.
func (r *replacement) run(ctx context.Context, lock remote.Lock, f facts) error {
	for _, h := range r.hosts {
		if !h.IsLocked(ctx) { // the node came up after the locks were taken
			return bus.E(bus.Unavailable, "node %s could not be locked against other deployments, so nothing was changed", h.Name).
				WithHint("repeat the command")
		}
	}

	recorded := record{}
	if f.isResumed() {
		if err := json.Unmarshal(f.survivor.Record, &recorded); err != nil || recorded == nil {
			return bus.E(bus.Internal, "cannot read the record of the streams of %s", r.survivor.Name).
				WithHint("to finish the replacement manually: unibusctl help replace-a-node")
		}
	}

	// Install first, so that a failure here leaves the survivor and its memory streams alone.
	if unstarted := f.unstarted(); len(unstarted) > 0 {
		r.Infof("Installing unibus on the new hosts")
		if err := deploy.Stage(ctx, install.Silent(r.Console), r.stageOptions(unstarted), r.options.Sources); err != nil {
			return err
		}
	}

	if f.restartsSurvivor() {
		if err := r.stopAndCopy(ctx, lock, f.survivor, recorded); err != nil {
			return err
		}
	}
	if err := r.startSurvivor(ctx, lock, f, recorded); err != nil {
		return err
	}
	if err := r.startNewNodes(ctx, lock, f); err != nil {
		return err
	}

	if err := r.finish(ctx, lock, recorded); err != nil {
		return &clierr.OutcomeError{Err: err}
	}
	return nil
}

// stopAndCopy adds the survivor's streams to the record, stops the survivor, and copies its store unless an earlier run
// has done so.
func (r *replacement) stopAndCopy(ctx context.Context, lock remote.Lock, s survivorFacts, recorded record) error {
	if s.IsCopying {
		r.Infof("%s: waiting for the copy that an earlier run began", s.Name)
		return r.waitForCopy(ctx, lock)
	}

	// Record the streams now as well as after the restart, in case the restart itself loses one.
	if s.IsServerRunning {
		store, err := r.waitForSurvivor(ctx, answerTimeout)
		if err != nil {
			return err
		}
		if !s.HasCopy() {
			clear(recorded) // the record belongs to the copy, so deleting the copy starts both afresh
		}
		recorded.add(store)
	}
	if err := r.saveRecord(ctx, lock, recorded); err != nil {
		return err
	}

	r.Infof("%s: stopping", s.Name)
	output, err := lock.On(s.Host).Change(ctx, "survivor_stop")
	if err != nil {
		return err
	}
	if output.Get("exit") != "0" {
		r.WarnAlways("the server of %s did not stop cleanly, so streams that were created just before the failure may come back empty. "+
			"This command will report them, and the copy will still have their messages", s.Name)
	}

	if s.HasCopy() {
		return nil
	}
	r.Infof("%s: copying its data to %s", s.Name, remote.StoreCopy)
	if _, err := lock.On(s.Host).Change(ctx, "survivor_copy"); err != nil {
		return err
	}
	return r.waitForCopy(ctx, lock)
}

func (r *replacement) saveRecord(ctx context.Context, lock remote.Lock, recorded record) error {
	data, err := json.Marshal(recorded)
	if err != nil {
		return err
	}
	return lock.On(r.survivor).SaveSurvivorRecord(ctx, data)
}

// waitForCopy waits until the survivor has a complete copy of its store, however long that takes. If the copy fails, it
// starts the survivor again.
func (r *replacement) waitForCopy(ctx context.Context, lock remote.Lock) error {
	for {
		state, err := r.survivor.SurvivorState(ctx)
		switch {
		case err != nil:
			return err
		case state.IsCopying: // the unit also runs briefly after the copy has got its final name
		case state.HasCopy():
			return nil
		default:
			_, discardErr := lock.On(r.survivor).Change(ctx, "survivor_discard_part")
			_, startErr := lock.On(r.survivor).Change(ctx, "survivor_start")
			failure := bus.E(bus.Conflict, "the data of %s could not be copied to %s, so the new nodes were not started", r.survivor.Name, remote.StoreCopy).
				WithHint("on %s: journalctl -u unibus-copy; then repeat the command", r.survivor.Name)
			return errors.Join(failure, discardErr, startErr)
		}

		if err := tick.Pause(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// startSurvivor starts the survivor unless it is running, and returns an error if it lacks JetStream, free space or the
// users. If no new node has started yet, it also adds the survivor's streams to the record.
func (r *replacement) startSurvivor(ctx context.Context, lock remote.Lock, f facts, recorded record) error {
	r.Infof("%s: starting, and checking its JetStream store", r.survivor.Name)
	if _, err := lock.On(r.survivor).Change(ctx, "survivor_start"); err != nil {
		return err
	}
	store, err := r.waitForSurvivor(ctx, gate.NewNodeTimeout)
	if err != nil {
		return err
	}

	if store.isDisabled {
		return bus.E(bus.Conflict, "the server of %s runs without JetStream, so the new nodes would outvote it", r.survivor.Name).
			WithHint("on %s, find the cause with journalctl -u unibus-nats, and correct it; then repeat the command", r.survivor.Name)
	}
	if err := r.checkSurvivorSpace(ctx, false /* needsCopy */); err != nil {
		return err
	}
	if !f.restartsSurvivor() {
		return nil
	}

	if _, hasUsers := store.replicas[stream.Name(stream.Users)]; !hasUsers {
		return bus.E(bus.Conflict, "node %s has no working replica of the users and permissions, so the new nodes were not started", r.survivor.Name).
			WithHint("to start again from a copy or a backup: unibusctl help replace-a-node")
	}
	if err := f.survivor.checkCopy(store); err != nil { // the plan couldn't check this if the server was stopped
		return err
	}
	recorded.add(store)
	return r.saveRecord(ctx, lock, recorded)
}

// waitForSurvivor waits up to limit for the survivor's server to list its replicas. A server accepts connections only
// after it has loaded its store.
func (r *replacement) waitForSurvivor(ctx context.Context, limit time.Duration) (store serverStore, err error) {
	err = r.poll(ctx, limit, func(ctx context.Context) (err error) {
		store, err = readStore(ctx, r.reach, r.survivor.Node)
		return err
	})
	if err != nil {
		return store, bus.E(bus.Unavailable, "cannot read the streams of %s: %w", r.survivor.Name, err).
			WithHint("on %s: journalctl -u unibus-nats; then repeat the command", r.survivor.Name)
	}
	return store, nil
}

// startNewNodes starts both new nodes.
func (r *replacement) startNewNodes(ctx context.Context, lock remote.Lock, f facts) error {
	// Check again that the old nodes are dead, because the copy may have taken hours.
	if err := r.checkSilent(ctx, f.unstarted()); err != nil {
		return err
	}
	for _, n := range f.unstarted() {
		if _, err := lock.On(n.Host).Change(ctx, "forget_store"); err != nil {
			return err
		}
	}

	r.Infof("Starting the new nodes, which copy the data of %s. Don't restart any node until this finishes", r.survivor.Name)
	_, err := nodes.MapConcurrently(r.newHosts, func(h *remote.Host) (remote.ScriptOutput, error) { return lock.On(h).Change(ctx, "start") })
	return err
}

// finish waits until the cluster is healthy, and compares its streams with the record. If they match, or the operator
// accepts the losses, it marks the replacement as finished.
func (r *replacement) finish(ctx context.Context, lock remote.Lock, recorded record) error {
	if err := r.waitUntilHealthy(ctx); err != nil {
		// A cluster whose survivor was outvoted never becomes healthy. The new nodes may merely be slow, so look only
		// at the survivor.
		store, readErr := readStore(ctx, r.reach, r.survivor.Node)
		losses := recorded.findLosses(map[string]serverStore{r.survivor.Name: store})
		if readErr == nil && !store.isDisabled && len(losses) > 0 && !r.options.AcceptsLosses {
			return r.lossError(losses)
		}
		return bus.E(bus.Unavailable, "the replacement is not finished: %w", err).WithHint("unibusctl status; then repeat the command to continue")
	}

	losses, err := r.compare(ctx, recorded)
	if err != nil {
		return bus.E(bus.Unavailable, "the streams could not be compared with those that %s had: %w", r.survivor.Name, err).WithHint("repeat the command")
	}
	if len(losses) > 0 && !r.options.AcceptsLosses {
		return r.lossError(losses)
	}

	if _, err := lock.On(r.survivor).Change(ctx, "survivor_finish"); err != nil {
		return err
	}
	r.suitEarlierRelease(ctx)

	r.result.Compared = len(recorded)
	r.result.Losses = losses
	r.result.Done = true
	return nil
}

// waitUntilHealthy waits until all nodes are ready, and the new ones have copied the data.
func (r *replacement) waitUntilHealthy(ctx context.Context) error {
	if err := r.poll(ctx, gate.NewNodeTimeout, r.reach.AllReady); err != nil {
		return err
	}
	return r.gate.WaitUntilHealthy(ctx, "" /* exceptNode */)
}

// suitEarlierRelease takes the new nodes' routes to themselves away again if the cluster can still be rolled back to
// rc.8, whose linter rejects them.
func (r *replacement) suitEarlierRelease(ctx context.Context) {
	if deploy.StoredLevel(ctx, r.hosts) >= stream.Level13 {
		return
	}

	o := r.options.Files
	o.Only = r.result.Replaced
	if err := deploy.UpdateRoutes(ctx, r.Console, o, r.options.Sources); err != nil {
		r.WarnAlways("the new nodes' routes could not be updated: %v. Before you roll back to rc.8, run: unibusctl cluster apply", err)
	}
}

// compare returns how the servers' replicas fall short of the record. A replica may still be catching up, so it reports
// losses only if they last for compareTimeout.
func (r *replacement) compare(ctx context.Context, recorded record) ([]string, error) {
	deadline := r.Now().Add(compareTimeout)
	for {
		stores, err := r.readStores(ctx)
		losses := recorded.findLosses(stores)
		if (err == nil && len(losses) == 0) || r.Now().After(deadline) {
			return losses, err
		}
		if err := tick.Pause(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

// readStores returns the replicas of all three servers, by node.
func (r *replacement) readStores(ctx context.Context) (map[string]serverStore, error) {
	stores := map[string]serverStore{}
	for _, h := range r.hosts {
		store, err := readStore(ctx, r.reach, h.Node)
		if err != nil {
			return nil, err
		}
		if store.isDisabled {
			return nil, bus.E(bus.Unavailable, "the server of %s runs without JetStream", h.Name)
		}
		stores[h.Name] = store
	}
	return stores, nil
}

func (r *replacement) lossError(losses []string) error {
	return bus.E(bus.Conflict, "the cluster lacks data that %s had before the new nodes started: %s. Keep %s on %s, which still has that data",
		r.survivor.Name, strings.Join(losses, "; "), remote.StoreCopy, r.survivor.Name).
		WithHint("to start again from the copy: unibusctl help replace-a-node. To keep the cluster as it is, repeat the command with --accept-losses")
}

// poll calls check until it succeeds. After limit, or --timeout if that is set, it returns the latest error. During a
// long wait, it prints that error regularly.
func (r *replacement) poll(ctx context.Context, limit time.Duration, check func(context.Context) error) error {
	ctx, cancel := r.WithTimeout(ctx, limit)
	defer cancel()

	var lastErr error
	reportedAt := r.Now()
	for {
		err := check(ctx)
		if err == nil {
			return nil
		}
		if lastErr == nil || !nodes.IsDoneOrExpired(ctx) { // a check that the timeout cut short would give a misleading reason
			lastErr = err
		}
		if r.Now().Sub(reportedAt) >= reportInterval {
			r.Infof("still waiting: %v", lastErr)
			reportedAt = r.Now()
		}
		if tick.Pause(ctx, pollInterval) != nil {
			return lastErr
		}
	}
}
