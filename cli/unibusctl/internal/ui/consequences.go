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

	return explainedChange{change, describeConsequences(consequences), undecided}
}

// changePreview is what a change would do to a user's credentials.
type changePreview struct {
	Notes    []namedNote `json:"notes"`
	Warnings []string    `json:"warnings"` // sum up what can't be undone, in a place that doesn't scroll
}

// predictChange describes what edit would do to a user whose access is current.
func (s *server) predictChange(current bus.UserAccess, edit consequence.Edit) changePreview {
	predicted := consequence.Predict(current, edit, s.now())
	preview := changePreview{Notes: describeConsequences(predicted), Warnings: []string{}}
	if ended := consequence.CountEnded(predicted.Ended); ended != "" {
		preview.Warnings = append(preview.Warnings, "this permanently ends "+ended+".")
	}
	return preview
}

// previewSuspend describes what would happen if a user were suspended. It changes nothing.
func previewSuspend(ctx context.Context, s *server, in userRequest) (changePreview, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	current, err := s.API.UserAccess(ctx, in.User)
	return s.predictChange(current, consequence.Suspend), err
}

// previewRevoke describes what would happen if a user were revoked, or only their grant if the request names an
// account. It changes nothing.
func previewRevoke(ctx context.Context, s *server, in accountUserRequest) (changePreview, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	if in.Account == "" {
		current, err := s.API.UserAccess(ctx, in.User)
		return s.predictChange(current, consequence.Revoke), err
	}
	current, err := s.loadAccessIn(ctx, in.Account, in.User)
	return s.predictChange(current, consequence.RevokeAccount(in.Account)), err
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
