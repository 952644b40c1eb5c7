package ui

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// explainedChange is an access change with a description of its consequences.
type explainedChange struct {
	bus.Change
	Notes []consequence.Note `json:"notes"`
}

// accessChangeWithNotes wraps an action that changes one user's access. It is like accessChange, but adds notes that
// explain the consequences, such as which credentials still work.
func accessChangeWithNotes(action func(context.Context, *server, actionRequest) (bus.Change, error)) actionFunc {
	return accessChange(func(ctx context.Context, s *server, in actionRequest) (explainedChange, error) {
		change, err := action(ctx, s, in)

		var consequences bus.Consequences
		if change.Consequences != nil {
			consequences = *change.Consequences
		}

		// Left lists the credentials that still work, and Ended those that the change has ended.
		consequences.Left.Tokens = change.Tokens // older nodes send the tokens, but no Consequences

		// The page shows the webhooks in change.Hooks separately, so drop them from the notes. Keep only the webhooks
		// whose secret the user knows through a machine user's key (SeenThrough), because change.Hooks omits those.
		if len(change.Hooks) > 0 {
			consequences.Left.Hooks = slices.DeleteFunc(consequences.Left.Hooks, func(h bus.HookInfo) bool { return h.SeenThrough == "" })
			consequences.Ended.Hooks = nil
		}

		return explainedChange{change, consequence.Describe(consequences)}, err
	})
}

// previewRevoke describes what would happen if a user were revoked, or only their grant if the request names an
// account. It changes nothing.
func previewRevoke(ctx context.Context, s *server, in actionRequest) (any, error) {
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
	return consequence.Describe(consequence.Predict(current, edit, s.now())), nil
}
