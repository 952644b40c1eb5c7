// Package operation runs every change to a cluster's nodes through the same steps. It locks the nodes against other
// commands, plans the change, and asks the operator to confirm the plan. It then plans again, in case anything changed
// while it waited for the answer. Finally, it writes to the audit log and makes the change.
package operation

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Operation is one command's change of nodes.
type Operation struct {
	Action    string         // its name in the audit log, such as cluster.apply
	Hosts     []*remote.Host // all nodes, whichever of them change; none for a command that needs no ssh
	Log       *Log           // nil: nothing is audited
	OnlyPlans bool           // Run ends after the plan, and takes no lock
	// Finishes lists the actions whose interrupted work this operation also completes, so that its success clears their notes.
	Finishes []string
	// NotedAs replaces Action in the operation's note, if a run with other flags wouldn't complete its work.
	NotedAs string

	// Plan checks the cluster, and changes no node. After a question it is called again.
	Plan func(context.Context) (Plan, error)
}

// Plan is what an operation will do, as the cluster is now.
type Plan struct {
	Show    func() // prints the plan and its warnings, once; may be nil
	Refusal error  // ends the operation after Show

	Question string // empty: the plan needs no confirmation
	// Terms are the facts, beyond Question and Changes, to which the operator consents. Leave out what changes in normal life,
	// such as the number of clients.
	Terms []string

	Wait func(context.Context) error // until the cluster can take the change; may be nil

	Changes    []string // each is an entry of the audit log
	NeedsAudit bool     // nothing changes unless they are written; a repair must not set it
	IsUnproven bool     // a node that is down will lack them

	Act func(context.Context, remote.Lock) error // nil: there is nothing to do
}

// covers reports whether consent to p is consent to other.
func (p Plan) covers(other Plan) bool {
	return p.Question == other.Question && slices.Equal(p.Changes, other.Changes) && slices.Equal(p.Terms, other.Terms)
}

// Run carries out an operation. It returns a bus.Unavailable error while another run holds the lock, and a bus.Conflict error if
// the plan has changed while its question was open. A node that does not answer is not locked, so that it can be repaired or replaced.
func Run(ctx context.Context, c *term.Console, op Operation) error {
	c.PrintHeading()
	if op.OnlyPlans {
		_, err := op.makePlan(ctx, nil)
		return err
	}
	unconfirmed, err := op.attempt(ctx, c, nil)
	if unconfirmed == nil {
		return err
	}
	// The lock is free meanwhile: an unanswered question must block nobody.
	if err := c.Confirm(unconfirmed.Question); err != nil {
		return err
	}
	_, err = op.attempt(ctx, c, unconfirmed)
	return err
}

// attempt plans and acts under the lock. It returns the plan instead, if the operator has yet to confirm it.
func (op Operation) attempt(ctx context.Context, c *term.Console, confirmed *Plan) (unconfirmed *Plan, err error) {
	ctx, lock, unlock, err := remote.TakeLock(ctx, c, op.Hosts) //nolint:forbidigo // this is its one caller
	if err != nil {
		return nil, err
	}
	defer unlock()
	plan, err := op.makePlan(ctx, confirmed)
	if err != nil {
		return nil, err
	}
	if plan.Act == nil { // an interrupted run may have done everything but remove its note
		return nil, op.actWithNote(ctx, c, plan, func(context.Context) error { return nil })
	}
	if confirmed == nil && plan.Question != "" && !c.Yes {
		return &plan, nil
	}
	if plan.Wait != nil {
		if err := plan.Wait(ctx); err != nil {
			return nil, err
		}
	}
	return nil, op.Log.Record(ctx, op.Action, plan, func() error {
		return op.actWithNote(ctx, c, plan, func(ctx context.Context) error { return plan.Act(ctx, lock) })
	})
}

func (op Operation) makePlan(ctx context.Context, confirmed *Plan) (Plan, error) {
	plan, err := op.Plan(ctx)
	if err != nil {
		return plan, err
	}
	if confirmed == nil && plan.Show != nil {
		plan.Show()
	}
	if plan.Refusal == nil && confirmed != nil && !confirmed.covers(plan) {
		return plan, OutdatedPlanError()
	}
	return plan, plan.Refusal
}

// OutdatedPlanError refuses a plan that has changed while its question was open.
func OutdatedPlanError() error {
	return bus.E(bus.Conflict, "the cluster or your files have changed since that plan was shown, so nothing was applied").
		WithHint("repeat the command")
}
