package ui

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/consequence"
)

// explainedChange is a change with its consequences in words.
type explainedChange struct {
	bus.Change
	Notes []consequence.Note `json:"notes"`
}

// explained is like accessChange, for an action that changes what one user has.
func explained(do func(context.Context, *server, actionRequest) (bus.Change, error)) actionFunc {
	return accessChange(func(ctx context.Context, s *server, in actionRequest) (explainedChange, error) {
		change, err := do(ctx, s, in)
		var c bus.Consequences
		if change.Consequences != nil {
			c = *change.Consequences
		}
		c.Left.Tokens = change.Tokens // older nodes send the tokens, but no Consequences
		if len(change.Hooks) > 0 {    // the page shows the hooks separately
			// That list omits the hooks that the user only knows through a machine's key.
			c.Left.Hooks = slices.DeleteFunc(c.Left.Hooks, func(h bus.HookInfo) bool { return h.SeenThrough == "" })
			c.Ended.Hooks = nil
		}
		return explainedChange{change, consequence.Describe(c)}, err
	})
}

// previewRevoke returns what it would do to revoke a user, or only their grant if the request names an account.
func previewRevoke(ctx context.Context, s *server, in actionRequest) (any, error) {
	before, err := s.API.UserAccess(ctx, in.User)
	if err != nil {
		return nil, err
	}
	edit := consequence.Revoke
	if in.Account != "" {
		before.Seen = bus.Credentials{} // the result of the revoke lists the seen credentials that lead to the account
		edit = consequence.RevokeAccount(in.Account)
	}
	return consequence.Describe(consequence.Predict(before, edit, s.now())), nil
}
