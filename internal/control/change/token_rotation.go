package change

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// RotateLoginToken gives user k's login token a successor, whose secret is request.Secret, and sets the time at which
// the old token expires. One write does both. Repeating a request confirms the change again, and can only shorten the overlap.
func (s *Store) RotateLoginToken(ctx context.Context, k bus.UserKey, id string, request bus.TokenRotation) (Result, error) {
	if err := request.Validate(id); err != nil {
		return Result{}, err
	}
	if request.Secret == "" {
		return Result{}, bus.E(bus.Invalid, "the successor of token %s has no secret", id)
	}

	return s.updateLogins(ctx, k, func(state access.State, user record.User) (loginChange, error) {
		rotated, err := rotateLoginToken(state, s.caller.Name, user, id, request)
		if err != nil {
			return loginChange{}, err
		}

		old, exists := rotated.LoginToken(id) // at the limit, an ended token makes room for its successor
		return loginChange{
			user: rotated, summary: fmt.Sprintf("rotated token %s of %s", id, user.Handle),
			disconnect: !exists || rotated.TokenEnd(old, state.Now) != "",
		}, nil
	})
}

// rotateLoginToken returns user with a successor of their token id, and with that token's expiry brought forward.
// creator is who will see the successor's secret.
func rotateLoginToken(state access.State, creator string, user record.User, id string, request bus.TokenRotation) (record.User, error) {
	old, exists := user.LoginToken(id)
	if !exists {
		return user, TokenNotFoundError(id)
	}
	if err := checkMayEndToken(state, creator, user, old); err != nil {
		return user, err
	}
	if err := checkMayMakeToken(state, creator, user, old.Account, old.Leaf); err != nil {
		return user, err
	}

	overlap := bus.DefaultTokenOverlap
	if request.Overlap != nil {
		overlap = *request.Overlap
	}
	shortened := withTokenEndingBy(user, id, timestampOf(state).Add(overlap))

	successor := record.LoginTokenFor(request.Secret)
	if stored, exists := user.LoginToken(successor.ID); exists && stored.Matches(request.Secret) && user.TokenEnd(stored, state.Now) == "" {
		if request.Overlap == nil { // a repeated request keeps the first one's overlap, unless it names its own
			return user, nil
		}
		return shortened, nil
	}
	if err := checkRotatable(state, user, old, successor.ID); err != nil {
		return user, err
	}

	settings := bus.NewLoginToken{Account: old.Account, Name: old.Name, Leaf: old.Leaf, TTL: request.TTL, Permanent: request.Permanent}
	if request.TTL == 0 && !request.Permanent {
		settings.TTL = lifetimeOf(user.NewestRotation(old))
		settings.Permanent = settings.TTL == 0
	}
	return addLoginToken(state, creator, shortened, successor, settings)
}

// checkRotatable returns an error unless user's token old may get a successor with the ID successorID.
func checkRotatable(state access.State, user record.User, old record.LoginToken, successorID string) error {
	// Replacing the first successor here could lock out an application that already has it.
	if existing := user.WorkingSuccessor(old, state.Now); existing != "" {
		return bus.E(bus.Conflict, "token %s of %s has already been rotated, and its successor is %s", old.ID, user.Handle, existing).
			WithHint("to end the old token now: unibusctl token revoke %s; only if the successor's secret is lost: "+
				"unibusctl token rotate %s --overlap 0s", old.ID, existing)
	}
	if end := user.TokenEnd(old, state.Now); end != "" && end != bus.TokenExpired {
		return bus.E(bus.Conflict, "token %s of %s can't be rotated, because it no longer works (%s)", old.ID, user.Handle, end).
			WithHint("unibusctl token create --help")
	}
	if _, isTaken := state.TokenHolder(successorID); isTaken {
		return bus.E(bus.Conflict, "a login token with the ID %s exists or has existed, so the successor needs another secret", successorID)
	}
	return nil
}

// lifetimeOf returns the time from t's creation to its expiry, or 0 if it has no expiry.
func lifetimeOf(t record.LoginToken) time.Duration {
	if t.ExpiresAt == nil {
		return 0
	}
	return min(max(t.ExpiresAt.Sub(t.CreatedAt).Round(time.Second), time.Second), bus.MaxLoginTokenTTL)
}

// withTokenEndingBy returns user with their token id expiring at end, unless it expires earlier.
func withTokenEndingBy(user record.User, id string, end time.Time) record.User {
	tokens := slices.Clone(user.LoginTokens())
	for i, t := range tokens {
		if t.ID == id && (t.ExpiresAt == nil || t.ExpiresAt.After(end)) {
			tokens[i].ExpiresAt = &end
		}
	}
	return user.WithLoginTokens(tokens)
}
