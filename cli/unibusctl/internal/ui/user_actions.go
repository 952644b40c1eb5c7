package ui

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
)

func listUsernames(_ context.Context, s *server, _ emptyRequest) (any, error) {
	return s.suggestUsernames(), nil
}

func suspendUser(ctx context.Context, s *server, in userRequest) (bus.Change, error) {
	return s.API.SuspendUser(ctx, in.User)
}

// resumeUser lifts a suspension. The result's notes say what still keeps the user out.
func resumeUser(ctx context.Context, s *server, in userRequest) (explainedChange, error) {
	change, err := s.API.ResumeUser(ctx, in.User)
	if err != nil {
		return explainedChange{}, err
	}
	return explainedChange{Change: change, Notes: s.describeLockout(ctx, in.User)}, nil
}

// describeLockout returns what still keeps out a user whose suspension or expiry has just been lifted.
func (s *server) describeLockout(ctx context.Context, user string) []namedNote {
	current, err := s.API.UserAccess(ctx, user)
	if err != nil {
		return []namedNote{{Text: "their earlier login tokens stay invalid, and checking whether they had any failed", IsWarning: true}}
	}
	return withoutNames(consequence.DescribeLockout(current))
}

func revokeUser(ctx context.Context, s *server, in userRequest) (bus.Change, error) {
	return s.API.RevokeUser(ctx, in.User, false /* onlyThisKey */)
}

// revocationRequest names a revoked user and a node.
type revocationRequest struct {
	User string `json:"user"`
	Node string `json:"node"`
}

// checkRevocation reports the progress of a pending revocation on one node.
func checkRevocation(ctx context.Context, s *server, in revocationRequest) (any, error) {
	user, err := s.API.User(ctx, in.User)
	if err != nil {
		return nil, err
	}
	open, err := s.API.Connections(ctx, bus.ConnectionQuery{User: in.User, Server: in.Node})
	state := "done" // the user has no open connection there
	switch {
	case len(open.Missing) > 0:
		state = "down"
	case user.Status != bus.Revoked || len(open.Connections) > 0:
		state = "wait"
	}
	return map[string]string{"is": state}, err
}

func withdrawInvite(ctx context.Context, s *server, in idRequest) (any, error) {
	defer s.accessChanged.notify()
	_, _, err := s.API.WithdrawInvite(ctx, in.ID)
	return nil, err
}

func verifyAudit(ctx context.Context, s *server, _ emptyRequest) (any, error) {
	return s.API.VerifyAudit(ctx)
}
