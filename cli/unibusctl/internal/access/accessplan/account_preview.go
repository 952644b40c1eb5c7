package accessplan

import (
	"cmp"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
)

// This file previews the plan of an account file. The cluster's preview of whole plans describes users beyond one
// account, so it is closed to owners. Instead, the cluster checks each grant, and the effects follow from the account's lists.

// GrantChecker returns the error with which the cluster would reject a grant for State.Account, without making it.
// isNewService says that the request would also create the user.
type GrantChecker func(user bus.Handle, isNewService bool, request bus.GrantChange) error

// previewAccountSteps records the effect of each step that changes a grant, and p.outcomes. Each user has at most one.
func (p *planner) previewAccountSteps() error {
	for i := range p.steps {
		step := &p.steps[i]
		if step.change == nil {
			continue
		}

		username := p.handlesByKey[step.change.User]
		p.predictGrantEffects(i, username)
		if len(step.change.Grants) == 0 || !p.MayChangeAccount {
			continue
		}

		// A second request only adds a temporary exception to the first, so it can't be checked on its own.
		err := p.opts.CheckGrant(username, p.isNewService(username), step.change.Grants[0])
		switch code := bus.CodeOf(err); {
		case err == nil:
		case code == bus.Forbidden:
			step.forbidden = err.Error()
		case code == bus.Invalid, code == bus.Conflict, code == bus.NotFound:
			step.rejected = err.Error()
		default:
			return err
		}
	}
	return nil
}

// predictGrantEffects works out what step i, which sets or revokes a user's grant, does inside the account.
func (p *planner) predictGrantEffects(i int, username bus.Handle) {
	step := &p.steps[i]
	before := p.currentLogins[username]
	before.User = p.users[username]

	after := before
	after.Grants = nil
	if step.wantedGrant != nil {
		current := p.currentGrants[grantKey{p.Account, username}]
		want := *step.wantedGrant
		want.Handle = username
		want.Status = before.User.Status
		want.Default = current.Default
		want.Delegated = current.Delegated
		after.Grants = []bus.GrantInfo{want}
	}

	losesAccountAt := func(t time.Time) bool { return impact.ConsequencesOf(before, after, t).LosesAccess }
	losesAccountSoon := losesAccountAt(p.Now) || losesAccountAt(p.Now.Add(record.ImminentLoss))

	// Only a home user is known to have nothing else.
	consequences := impact.ConsequencesOf(before, after, p.Now)
	consequences.LosesAccess = consequences.LosesAccess && before.User.Home != ""

	p.outcomes[username] = bus.UserOutcome{
		User: after.User, LosesAccess: consequences.LosesAccess, LosesAccessSoon: losesAccountSoon, LosesGrantSoon: losesAccountSoon,
	}
	p.recordEffects(i, []bus.UserEffect{{User: after.User, Consequences: consequences}})
}

// checkAccountSteps blocks the plan of an account file if the caller may not perform all of its steps.
func (p *planner) checkAccountSteps() {
	if !p.MayChangeAccount && len(p.steps) > 0 {
		p.blockAsForbidden(fmt.Sprintf("only an admin or an owner of account %s may apply this file", p.Account),
			"without --yes, apply shows the changes")
		return
	}

	var forbidden []string
	for _, step := range p.steps {
		if step.forbidden != "" {
			forbidden = append(forbidden, fmt.Sprintf("%s (%s)", cmp.Or(step.summary, step.Description), step.forbidden))
		}
	}
	if len(forbidden) > 0 {
		p.blockAsForbidden("you may not make all of these changes: "+accessfile.JoinMistakes(forbidden),
			"change those entries, or ask an admin to make these changes")
	}
}
