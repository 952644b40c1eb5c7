package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
)

// ReviveLoginToken undoes the end of a login token of user k that a restore has withheld. It does nothing to a token that
// works, and returns a bus.Conflict error for a token that has ended in any other way.
//
// It is no method of Store, because only a restore may undo the end of a token.
func ReviveLoginToken(ctx context.Context, s *Store, k bus.UserKey, id string) error {
	_, err := s.withRetry(ctx, k.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		u, _, _ := state.User(k)
		tokens := slices.Clone(u.LoginTokens())
		i := slices.IndexFunc(tokens, func(t bus.LoginToken) bool { return t.ID == id })
		if i < 0 {
			return Result{}, TokenNotFoundError(id)
		}
		if tokens[i].Ended == bus.TokenRestored {
			tokens[i].Ended = ""
		}
		if end := u.TokenEnd(tokens[i], state.Now); end != "" {
			return Result{}, bus.E(bus.Conflict, "login token %s of %s has ended meanwhile: %s", id, u.Handle, end)
		}
		res, err := a.writeAndConfirm(ctx, k.Hex(), u.WithLoginTokens(tokens), cond)
		return res, retryOnConflict(err)
	})
	return err
}
