package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/internal/tick"
)

// This file rolls out an edit of nats.conf. A setting can pass nats-server -t and still stop the server, so each node gets the file
// only after the previous one has survived it. All other changes are applied first, with the old nats.conf, so that rolling the edit
// back never restores access.

// RolledBack is the error after an edited nats.conf has failed on a node, and the rollout has tried to put the previous one back.
type RolledBack struct {
	Node        string
	EditedNodes []string // the nodes that still run the edited file

	cause  error // how the edit failed
	report error // for the operator
}

func (r *RolledBack) Error() string { return r.report.Error() }

func (r *RolledBack) Unwrap() error { return r.report }

func isNATSConfEdit(c applied.Change) bool { return c.Item.Kind() == applied.NATSConf }

// outdatedNATSConfs returns, for each node that is to get the edited nats.conf, the one that its server runs now.
func (r *Rollout) outdatedNATSConfs() map[string]*string {
	textByNode := map[string]*string{}
	for _, s := range r.Plan.Steps {
		if s.TriesSettings {
			textByNode[s.Node] = r.facts.node(s.Node).OutdatedNATSConf
		}
	}
	return textByNode
}

// planWithoutNATSConf withholds the edited nats.conf, and returns the steps for all other changes. It fails if those
// don't work with the previous nats.conf.
func (r *Rollout) planWithoutNATSConf(ctx context.Context, withheld Withheld) ([]Step, error) {
	if len(withheld.NATSConf) == 0 {
		return r.Plan.Steps, nil
	}
	states, err := r.driver.Withhold(ctx, withheld)
	if err != nil {
		return nil, err
	}

	steps := slices.Clone(r.Plan.Steps)
	for _, state := range states {
		name := state.Host.Name
		if state.Trial.Invalid != "" {
			return nil, bus.E(bus.Invalid, "nothing was changed: your nats.conf edit is applied last, "+
				"and your other changes don't work with the current nats.conf on node %s: %s", name, state.Trial.Invalid).
				WithHint("apply the nats.conf edit on its own first, or install everything together with unibusctl deploy stage")
		}
		if withheld.NATSConf[name] == nil {
			continue
		}

		n := r.facts.node(name)
		n.NodeState = state
		n.OutdatedNATSConf = nil
		steps[slices.IndexFunc(steps, func(s Step) bool { return s.Node == name })] = r.facts.join.adjust(n, r.facts.planNode(n))
	}
	return steps, nil
}

// rollOutNATSConf gives the edited nats.conf to the nodes that need it, one at a time. firstPass holds the steps that
// carried out all other changes, in the same order as the plan's steps.
func (r *Rollout) rollOutNATSConf(ctx context.Context, firstPass []Step) error {
	return r.forEach(ctx, r.Plan.Steps, func(s Step) bool { return s.TriesSettings }, func(ctx context.Context, s Step) error {
		trial, err := r.driver.TryNATSConf(ctx, s.Node)
		if err != nil {
			return err
		}

		// If the whole cluster was down, the first pass has started it.
		edit := Step{Node: s.Node, loadsNATSConf: true, isDown: s.isDown && !r.facts.isClusterDown}
		wasRestarted := slices.ContainsFunc(firstPass, func(first Step) bool { return first.Node == s.Node && first.restartsServer() })
		editNeedsRestart := trial.WhyRestart != "" || r.facts.restartsForSettings
		if s.restartsServer() && (editNeedsRestart || !wasRestarted) {
			edit.Restart = []string{ServerUnit}
			return r.restart(ctx, edit)
		}
		return r.reload(ctx, edit)
	})
}

// tryNATSConf installs the edited nats.conf on one node, loads it, and checks that the node keeps working. If it
// doesn't, it restores the previous file and returns an error.
func (r *Rollout) tryNATSConf(ctx context.Context, load *serverLoad) error {
	// After a reload, the doctor checks test that users can log in. Use them only if they pass beforehand, so that the
	// edit isn't blamed for an earlier failure. If they have just passed for the previous node, that is proof enough.
	checksLogins := load.isReload() && (r.hasPassedDoctor || r.passesDoctor(ctx))

	r.Infof("%s: trying the edited nats.conf", load.host.Name)
	if err := r.installAndLoad(ctx, load); err != nil {
		return r.rollBack(ctx, load, err)
	}
	if checksLogins {
		if err := r.waitForDoctor(ctx); err != nil {
			return r.rollBack(ctx, load, err)
		}
	}
	if !load.isReload() {
		if err := r.WaitUntilHealthy(ctx, "" /* exceptNode */); err != nil {
			if r.waitUntilSpareable(ctx, load) != nil { // a rollback would restart this node again
				return err
			}
			return r.rollBack(ctx, load, err)
		}
	}

	r.hasPassedDoctor = checksLogins
	r.Survivors = append(r.Survivors, load.host.Name)
	return nil
}

func (r *Rollout) installAndLoad(ctx context.Context, load *serverLoad) error {
	if err := r.driver.InstallNATSConf(ctx, load.host.Name); err != nil {
		return err
	}
	return load.run(ctx)
}

// doctorTimeout is how long the checks of `unibusctl doctor` may take to pass, before or after a reload.
const doctorTimeout = time.Minute

func (r *Rollout) passesDoctor(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	return r.RunDoctor(ctx, "") == nil
}

// waitForDoctor waits until the checks of `unibusctl doctor` pass. Unlike /healthz, they test whether users can log in.
// On timeout it returns the first error, because the last may only say that time ran out.
func (r *Rollout) waitForDoctor(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	firstErr := r.RunDoctor(ctx, "")
	for err := firstErr; err != nil; err = r.RunDoctor(ctx, "") {
		if tick.Pause(ctx, time.Second) != nil {
			return firstErr
		}
	}
	return nil
}

// nodesWithEdit returns the nodes that run the edited nats.conf: those that have survived it, and those that already
// had it.
func (r *Rollout) nodesWithEdit() (names []string) {
	for _, s := range r.Plan.Steps {
		isKnown := r.facts.preset == nil || s.loadsServerFiles() // a preset examines only those nodes
		hadEdit := isKnown && !s.TriesSettings && !s.loadsNATSConf
		if hadEdit || slices.Contains(r.Survivors, s.Node) {
			names = append(names, s.Node)
		}
	}
	return names
}

// rollBack returns a node to its previous nats.conf after the edited file failed with cause, even if ctx has been
// canceled. It always returns an error, which tells the operator what failed and what is still in effect.
func (r *Rollout) rollBack(ctx context.Context, load *serverLoad, cause error) error {
	ctx = context.WithoutCancel(ctx)
	node := load.host.Name
	wasRejected := load.wasRejected(cause)
	result := &RolledBack{Node: node, EditedNodes: r.nodesWithEdit(), cause: load.explain(ctx, cause)}

	r.Infof("%s: restoring the previous nats.conf", node)
	if err := r.restoreAndLoad(ctx, load); err != nil {
		result.report = r.unfinishedRollback(node, result.cause, err)
		return result
	}

	outcome := fmt.Sprintf("%s is serving with its previous nats.conf again, and the rollout stopped there", node)
	if len(result.EditedNodes) > 0 {
		outcome += ". The edit is still in effect on " + strings.Join(result.EditedNodes, " and ")
	}
	if slices.ContainsFunc(r.Plan.Changes, func(c applied.Change) bool { return !isNATSConfEdit(c) }) {
		outcome += ". The other changes remain in effect"
	}

	failure := bus.E(bus.Invalid, "the edited nats.conf failed on %s: %w. %s", node, result.cause, outcome)
	result.report = failure.WithHint("correct nats.conf, then run: %s", bus.ShellLiteral(r.Repeat))
	if wasRejected {
		result.report = failure.WithHint("correct nats.conf, or if the setting needs a restart, run: unibusctl cluster apply --restart")
	}
	return result
}

func (r *Rollout) restoreAndLoad(ctx context.Context, load *serverLoad) error {
	if err := r.driver.RestoreNATSConf(ctx, load.host.Name); err != nil {
		return err
	}
	return load.undo(ctx)
}

// unfinishedRollback returns the error for an edit that failed on a node with cause, and whose rollback failed with err.
func (r *Rollout) unfinishedRollback(node string, cause, err error) error {
	return bus.E(bus.Unavailable, "the edited nats.conf failed on %s: %w. The rollback did not finish: %w", node, cause, err).
		WithHint("undo the edit, then run: %s", bus.ShellLiteral(r.Repeat))
}
