package survivor

import (
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// answerTimeout is how long the plan waits for the survivor's running server, which may still be loading its store.
const answerTimeout = time.Minute

// gatherFacts examines the three nodes, and returns an error if the replacement must not go ahead. It changes nothing.
func (r *replacement) gatherFacts(ctx context.Context) (facts, error) {
	f, err := r.readStates(ctx)
	if err != nil {
		return f, err
	}
	if err := f.checkStores(); err != nil {
		return f, err
	}

	// If both new nodes have started, an interrupted run has made the remaining checks.
	unstarted := f.unstarted()
	if len(unstarted) == 0 {
		return f, nil
	}

	needsCopy := f.restartsSurvivor() && !f.survivor.HasCopy()
	if err := r.checkSurvivorSpace(ctx, needsCopy); err != nil {
		return f, err
	}

	// Don't stop a server that couldn't start again. The node script's "digest" command fails if the configuration on
	// disk is invalid.
	if f.restartsSurvivor() {
		if _, err := r.survivor.Run(ctx, "digest"); err != nil {
			return f, err
		}
	}

	// A server that isn't running has already lost its memory streams.
	if f.survivor.IsServerRunning {
		store, err := r.waitForSurvivor(ctx, answerTimeout)
		if err != nil {
			return f, err
		}
		if err := r.checkSilent(ctx, unstarted); err != nil {
			return f, err
		}
		if f.restartsSurvivor() {
			if err := f.survivor.checkCopy(store); err != nil {
				return f, err
			}
			f.memoryStreams = store.memoryStreams()
		}
	}

	if err := r.checkHosts(ctx, f); err != nil {
		return f, err
	}
	f.divergence, err = deploy.CheckStageBeside(ctx, r.Console, r.stageOptions(unstarted), r.options.Sources, r.survivor)
	if err != nil {
		return f, err
	}
	return f, f.checkKeys()
}

// readStates asks each node about its store. All three must respond.
func (r *replacement) readStates(ctx context.Context) (f facts, err error) {
	f.survivor.Host = r.survivor
	if f.survivor.StoreState, err = r.survivor.StoreState(ctx); err != nil {
		return f, err
	}
	if f.survivor.SurvivorState, err = r.survivor.SurvivorState(ctx); err != nil {
		return f, err
	}

	for _, h := range r.newHosts {
		state, err := h.StoreState(ctx)
		if err != nil {
			return f, err
		}
		f.newNodes = append(f.newNodes, newNode{Host: h, StoreState: state})
	}
	return f, nil
}

// checkSurvivorSpace measures the survivor's disks, and applies checkSpace to them.
func (r *replacement) checkSurvivorSpace(ctx context.Context, needsCopy bool) error {
	store, storeCopy, err := r.survivor.SurvivorDisks(ctx)
	if err != nil {
		return err
	}
	return checkSpace(r.survivor.Name, store, storeCopy, needsCopy)
}

// checkSilent returns an error if the survivor's server is connected to a server with the name of a node that has yet
// to start. That can only be the old node.
func (r *replacement) checkSilent(ctx context.Context, unstarted []newNode) error {
	reach := r.reach
	reach.NATS = []string{r.survivor.NATSURL()}
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return err
	}
	defer nc.Close()

	uptimes, err := sys.Uptimes(ctx, nc, len(r.hosts))
	if err != nil {
		return err
	}
	for _, n := range unstarted {
		if _, isRunning := uptimes[n.Name]; isRunning {
			return bus.E(bus.Conflict, "cannot replace a node that is running, and %s is still connected to %s", n.Name, r.survivor.Name).
				WithHint("switch the old host of %s off, or replace only the other node", n.Name)
		}
	}
	return nil
}

// checkHosts checks the hosts of the nodes that have yet to start, and their network connections. It prints warnings,
// and returns an error if a node wouldn't work there.
func (r *replacement) checkHosts(ctx context.Context, f facts) error {
	var findings diag.Findings
	ports := remote.PortCheck{Ports: remote.NeededPorts(r.inventory), Hosts: r.hosts}
	for _, n := range f.unstarted() {
		machine, err := n.Inspect(ctx, r.Now)
		if err != nil {
			return err
		}
		if machine.Name != "" { // unibus is installed, so the host has lost only its disk
			if err := checkDiskAccepted(ctx, n.Host); err != nil {
				return err
			}
		}
		if r.options.SkipsChecks {
			continue
		}

		// Missing backup tools are only a warning, so that they can't prolong the outage.
		missingTools, err := machine.CheckBackupPrograms(ctx, r.inventory, diag.Warning)
		if err != nil {
			return err
		}
		findings = slices.Concat(findings, machine.Check(r.inventory), missingTools)
		ports.Empty = append(ports.Empty, n.Host)
	}
	if r.options.SkipsChecks {
		return nil
	}

	// A survivor that isn't running has no listeners, so its ports would look closed.
	if !f.survivor.IsServerRunning {
		ports.Hosts = ports.Empty
	}
	closed, err := ports.FindClosed(ctx)
	if err != nil {
		return err
	}
	return remote.ReportMachines(r.Console, append(findings, remote.LinkFindings(closed)...))
}

// checkDiskAccepted returns an error if an installed node wouldn't start with its current disk. Its old disk may only
// be unmounted, and still have the data.
func checkDiskAccepted(ctx context.Context, h *remote.Host) error {
	details, _ := h.DescribeDisk(ctx) // if this fails, the node still makes the same check when it starts
	if len(details) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "node %s would not start with its current disk: %s", h.Name, strings.Join(details, " ")).
		WithHint("mount its old disk, or an empty one in its place. To go on with the disk that it has now: unibusctl cluster accept-disk %s", h.Name)
}
