// Package operation runs every change to a cluster's nodes through the same steps. It locks the nodes against other
// commands, plans the change, and asks the operator to confirm the plan. It then plans again, in case anything changed
// while it waited for the answer. Finally, it writes to the audit log and makes the change.
package operation

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// Operation describes one command's change to the nodes.
type Operation struct {
	Action    string         // its name in the audit log, such as cluster.apply
	Hosts     []*remote.Host // all nodes, even those that don't change; none for a command that needs no ssh
	Log       *Log           // nil: nothing is audited
	OnlyPlans bool           // Run stops after showing the plan, and takes no lock
	// Finishes lists the actions whose interrupted work this operation also completes, so that its success clears their notes.
	Finishes []string
	// NotedAs replaces Action in the operation's Note, if a run with other flags wouldn't complete its work.
	NotedAs string

	// Plan inspects the cluster and decides what to do, without changing any node. It is called again after the
	// operator has confirmed the plan.
	Plan func(context.Context) (Plan, error)
}

// Plan describes what an operation will do, given the cluster's current state.
type Plan struct {
	Show    func() // prints the plan and its warnings, once; may be nil
	Refusal error  // if set, the operation fails with this error after Show

	Question string // empty: the plan needs no confirmation
	// Terms are further facts that the operator agrees to, besides Question and Changes. If they change before the plan
	// is carried out, it is rejected. Leave out anything that changes in normal operation, such as the number of
	// clients.
	Terms []string

	Wait func(context.Context) error // waits until the cluster is ready for the change; may be nil

	Changes       []string // each becomes an entry in the audit log
	NeedsAudit    bool     // change nothing unless the entries were written; a repair must not set it
	SkipsDownNode bool     // a node that is down won't get the changes

	Act func(context.Context, remote.Lock) error // nil: there is nothing to do
}

// covers reports whether the operator's confirmation of p also applies to other, because the two plans would do the
// same.
func (p Plan) covers(other Plan) bool {
	return p.Question == other.Question && slices.Equal(p.Changes, other.Changes) && slices.Equal(p.Terms, other.Terms)
}

// Run carries out an operation: it locks the nodes, makes the plan, asks for confirmation if needed, and acts. It
// returns a bus.Unavailable error if another command holds the lock, and a bus.Conflict error if the plan changed while
// it waited for confirmation. An unresponsive node isn't locked, so that it can be repaired or replaced.
func Run(ctx context.Context, c dialog.Session, op Operation) error {
	c.PrintHeading()
	if op.OnlyPlans {
		_, err := op.makePlan(ctx, nil)
		return err
	}

	unconfirmed, err := op.attempt(ctx, c, nil)
	if unconfirmed == nil { // finished or failed, without needing to ask
		return err
	}
	// The lock isn't held here, so that an unanswered prompt blocks nobody.
	if err := c.Confirm(unconfirmed.Question); err != nil {
		return err
	}

	_, err = op.attempt(ctx, c, unconfirmed)
	return err
}

// attempt locks the nodes, makes the plan and carries it out. If the plan still needs confirmation, attempt returns it
// instead. confirmed is the plan that the operator has already agreed to, or nil on the first attempt.
func (op Operation) attempt(ctx context.Context, c dialog.Session, confirmed *Plan) (unconfirmed *Plan, err error) {
	ctx, lock, unlock, err := remote.TakeLock(ctx, c, op.Hosts) //nolint:forbidigo // this is its one caller
	if err != nil {
		return nil, err
	}
	defer unlock()

	plan, err := op.makePlan(ctx, confirmed)
	if err != nil {
		return nil, err
	}

	// Without an Act there is nothing to do. But an interrupted run may have left a file that reminds the operator to
	// run the command again. actWithNote removes that file after a success, so run it with an empty action.
	if plan.Act == nil {
		return nil, op.actWithNote(ctx, c, plan, func(context.Context) error { return nil })
	}
	if confirmed == nil && plan.Question != "" && !c.Invoked().Yes {
		return &plan, nil
	}

	// Wait until the cluster is ready, and then act, with entries in the audit log.
	if plan.Wait != nil {
		if err := plan.Wait(ctx); err != nil {
			return nil, err
		}
	}
	return nil, op.Log.Record(ctx, op.Action, plan, func() error {
		return op.actWithNote(ctx, c, plan, func(ctx context.Context) error { return plan.Act(ctx, lock) })
	})
}

// makePlan calls op.Plan, and shows the plan unless the operator has already confirmed one. It returns an error if the
// plan is rejected, or differs from the confirmed one.
func (op Operation) makePlan(ctx context.Context, confirmed *Plan) (Plan, error) {
	plan, err := op.Plan(ctx)
	if err != nil {
		return plan, err
	}

	if confirmed == nil && plan.Show != nil {
		plan.Show()
	}
	if plan.Refusal == nil && confirmed != nil && !confirmed.covers(plan) { // covers: the confirmed plan would do the same as the new one
		return plan, OutdatedPlanError()
	}
	return plan, plan.Refusal
}

// OutdatedPlanError returns the error for a plan that changed while the operator was being asked to confirm it.
func OutdatedPlanError() error {
	return bus.E(bus.Conflict, "the cluster or your files have changed since that plan was shown, so nothing was applied").
		WithHint("repeat the command")
}
