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

		undecided := record.CountSecrets(offboard.UndecidedAfter(change))

		var consequences bus.Consequences
		if change.Consequences != nil {
			consequences = *change.Consequences
		}

		// consequences.Left lists the credentials that the user knows and that still work. Take its tokens from
		// change.Tokens, which is also filled in for changes that have no Consequences.
		consequences.Left.Tokens = change.Tokens

		// Avoid mentioning webhooks twice. change.Hooks lists the webhooks whose secret the user has seen, and the page
		// gives those a section of their own. So the notes keep only what that section lacks: working webhooks whose
		// secret the user may know indirectly, through a machine user (SeenThrough).
		if len(change.Hooks) > 0 {
			consequences.Left.Hooks = slices.DeleteFunc(consequences.Left.Hooks, func(h bus.HookInfo) bool { return h.SeenThrough == "" })
			consequences.Ended.Hooks = nil
		}

		return explainedChange{change, describeConsequences(consequences), undecided}, err
	})
}

// previewRevoke describes what would happen if a user were revoked, or only their grant if the request names an
// account. It changes nothing.
func previewRevoke(ctx context.Context, s *server, in accountUserRequest) (any, error) {
	current, err := s.API.UserAccess(ctx, in.User)
	if err != nil {
		return nil, err
	}

	edit := consequence.Revoke
	if in.Account != "" {
		// For one grant, leave out the credentials of others that the user has made or seen. The real revocation will
		// report those of them that give access to the account.
		current.Seen = bus.Credentials{}
		edit = consequence.RevokeAccount(in.Account)
	}
	return describeConsequences(consequence.Predict(current, edit, s.now())), nil
}
