package ui

import (
	"context"

	"unibus.internal/bus"
)

func listUsernames(_ context.Context, s *server, _ emptyRequest) (any, error) {
	return s.suggestUsernames(), nil
}

func suspendUser(ctx context.Context, s *server, in userRequest) (bus.Change, error) {
	return s.API.SuspendUser(ctx, in.User)
}

func resumeUser(ctx context.Context, s *server, in userRequest) (bus.Change, error) {
	return s.API.ResumeUser(ctx, in.User)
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
