package ui

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/internal/control/record"
)

// explainedChange is an access change with a description of its consequences.
type explainedChange struct {
	bus.Change
	Notes []namedNote `json:"notes"`

	Undecided int `json:"undecided"` // after a revocation, the number of working secrets that the user knows and no admin has kept
}

// accessChangeWithNotes wraps a web UI action that changes one user's access. It adds notes to the result that explain
// the consequences, such as "this login token that the user created still works".
func accessChangeWithNotes[In any](handle handler[In, bus.Change]) action {
	return accessChange(func(ctx context.Context, s *server, in In) (explainedChange, error) {
		change, err := handle(ctx, s, in)
		return explainChange(change), err
	})
}

// explainChange adds the notes about its consequences to the result of a change.
func explainChange(change bus.Change) explainedChange {
	undecided := record.CountSecrets(offboard.UndecidedAfter(change))

	var consequences bus.Consequences
	if change.Consequences != nil {
		consequences = *change.Consequences
	}

	// consequences.Left lists the credentials that the user knows and that still work. Some changes list such tokens only
	// in change.Tokens, and the demotion of an owner lists them only in its Consequences.
	if len(change.Tokens) > 0 {
		consequences.Left.Tokens = change.Tokens
	}

	// Avoid mentioning webhooks twice. change.Hooks lists the webhooks whose secret the user has seen, and the page
	// gives those a section of their own. So the notes keep only what that section lacks: working webhooks whose
	// secret the user may know indirectly, through a machine user (SeenThrough).
	if len(change.Hooks) > 0 {
		consequences.Left.Hooks = slices.DeleteFunc(consequences.Left.Hooks, func(h bus.HookInfo) bool { return h.SeenThrough == "" })
		consequences.Ended.Hooks = nil
	}

	return explainedChange{change, describeConsequences(consequences), undecided}
}

// previewRevoke describes what would happen if a user were revoked, or only their grant if the request names an
// account. It changes nothing.
func previewRevoke(ctx context.Context, s *server, in accountUserRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	if in.Account == "" {
		current, err := s.API.UserAccess(ctx, in.User)
		return describeConsequences(consequence.Predict(current, consequence.Revoke, s.now())), err
	}
	current, err := s.loadAccessIn(ctx, in.Account, in.User)
	return describeConsequences(consequence.Predict(current, consequence.RevokeAccount(in.Account), s.now())), err
}

// loadAccessIn returns at least a user's grant, tokens and workload logins for one account. It leaves out the
// credentials of others that the user has made or seen. A revocation reports those that give access to the account.
func (s *server) loadAccessIn(ctx context.Context, account bus.AppAccount, user string) (bus.UserAccess, error) {
	if s.manager.isAdminOrAuditor() { // unlike the requests below, this works with nodes of every release
		current, err := s.API.UserAccess(ctx, user)
		current.Seen = bus.Credentials{}
		return current, err
	}

	diagnosis, err := s.API.DiagnoseUserInAccount(ctx, user, account)
	if err != nil {
		return bus.UserAccess{}, err
	}
	workloads, err := s.API.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: account, User: user})
	grants := slices.DeleteFunc(diagnosis.Grants, func(g bus.GrantInfo) bool { return g.Ended })
	return bus.UserAccess{User: diagnosis.User, Grants: grants, Tokens: diagnosis.Tokens, Workloads: workloads}, err
}

// listOpenConnections returns a user's connections, or only those to an account if the request names one.
func listOpenConnections(ctx context.Context, s *server, in accountUserRequest) (bus.ConnectionList, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return s.loadConnections(ctx, bus.ConnectionQuery{Account: in.Account, User: in.User})
}
