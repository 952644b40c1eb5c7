package change

import (
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// ReviveLoginToken re-enables a login token of user k that a restore from backup has disabled. It does nothing to a
// token that works, and returns a bus.Conflict error for a token that has stopped working for any other reason.
//
// It is not a method of Store, because only a restore may re-enable a token.
func ReviveLoginToken(ctx context.Context, s *Store, k bus.UserKey, id string) error {
	_, err := s.withRetry(ctx, k.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		user, _, _ := state.User(k)
		tokens := slices.Clone(user.LoginTokens())
		i := slices.IndexFunc(tokens, func(t record.LoginToken) bool { return t.ID == id })
		if i < 0 {
			return Result{}, TokenNotFoundError(id)
		}

		// Ended is the reason why a token was disabled. Clear it only if the reason was a restore.
		if tokens[i].Ended == bus.TokenRestored {
			tokens[i].Ended = ""
		}
		if endReason := user.TokenEnd(tokens[i], state.Now); endReason != "" {
			return Result{}, bus.E(bus.Conflict, "login token %s of %s has ended meanwhile: %s", id, user.Handle, endReason)
		}

		res, err := a.writeAndConfirm(ctx, k.Hex(), user.WithLoginTokens(tokens), cond)
		return res, retryOnConflict(err)
	})
	return err
}
