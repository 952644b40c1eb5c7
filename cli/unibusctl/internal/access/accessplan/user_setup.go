package accessplan

import (
	"context"
	"sync/atomic"

	"unibus.internal/bus"
	"unibus.internal/internal/control/admin"
)

// This file lets the step that adds a user also make the changes of that user's next steps, because the cluster writes
// user records one at a time. Those steps stay in the plan, and then have nothing left to do.

// UserAdder adds a user together with their first settings and grants.
type UserAdder interface {
	AddUserWith(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role, setup bus.UserSetup) (bus.Change, error)
}

// combinedAddition is the one request that stands for several steps of a new user.
type combinedAddition struct {
	bus.UserSetup
	isClosed bool // the user has a step that can't be included, and that the later ones must follow

	isMade, isVerified atomic.Bool
}

// combineUserAdditions moves the work of each new user's first steps into the step that adds them. The steps must be in
// their final order.
func (p *planner) combineUserAdditions() {
	// What a caller with an expiry may grant can depend on the steps in between, such as one that extends that expiry.
	if p.opts.Users == nil || p.existingUsers[p.Caller].ExpiresAt != nil {
		return
	}

	additions := map[bus.UserKey]*combinedAddition{}
	for i := range p.steps {
		step := &p.steps[i]
		if step.change == nil || step.change.Room != "" { // memberships and grants don't depend on each other
			continue
		}

		switch addition := additions[step.change.User]; {
		case step.change.Action == bus.PlanAddUser && step.phase == phaseUsers: // an earlier phase precedes the revocations
			additions[step.change.User] = p.startAddition(step)
		case addition == nil || addition.isClosed:
		case addition.include(*step.change):
			addition.replace(&step.Step)
		default:
			addition.isClosed = true
		}
	}
}

// startAddition makes step, which adds a user, send whatever the returned addition includes by then.
func (p *planner) startAddition(step *phasedStep) *combinedAddition {
	addition := &combinedAddition{}
	users := p.opts.Users
	user := step.change
	step.Do = func(ctx context.Context, _ admin.Admin) (StepResult, error) {
		done, err := users.AddUserWith(ctx, user.User, user.Handle, user.Role, addition.UserSetup)
		addition.isVerified.Store(done.Verified)
		addition.isMade.Store(err == nil)
		return StepResult{Change: done}, err
	}
	return addition
}

// include adds change to the request, and returns false if the request can't express it.
func (c *combinedAddition) include(change bus.PlannedChange) bool {
	switch {
	case change.Action == bus.PlanGrantAccount && len(c.Grants)+len(change.Grants) <= bus.MaxInitialGrants:
		for _, request := range change.Grants {
			c.Grants = append(c.Grants, bus.InitialGrant{Account: change.Account, Change: request})
		}
		return true
	case change.Action == bus.PlanPatchUser && onlyMakesMachine(*change.Patch):
		c.Machine = true
		c.DisableKey = c.DisableKey || change.Patch.DisableKey
		return true
	}
	return false
}

func onlyMakesMachine(patch bus.UserPatch) bool {
	return patch.Machine != nil && *patch.Machine && patch == bus.UserPatch{Machine: patch.Machine, DisableKey: patch.DisableKey}
}

// replace makes step report the result of the addition instead of sending its own request.
func (c *combinedAddition) replace(step *Step) {
	step.IsMadeEarly = c.isMade.Load
	step.Do = func(context.Context, admin.Admin) (StepResult, error) {
		if !c.isMade.Load() {
			return StepResult{}, bus.E(bus.Conflict, "the user wasn't added")
		}
		return StepResult{Change: bus.Change{Verified: c.isVerified.Load()}}, nil
	}
}
