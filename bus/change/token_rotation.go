package change

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// RotateLoginToken gives user k's login token a successor, whose secret is request.Secret, and sets the time at which
// the old token expires. One write does both. Repeating a request changes nothing, and confirms the change again.
func (s *Store) RotateLoginToken(ctx context.Context, k bus.UserKey, id string, request bus.TokenRotation) (Result, error) {
	if err := request.Validate(id); err != nil {
		return Result{}, err
	}
	if request.Secret == "" {
		return Result{}, bus.E(bus.Invalid, "the successor of token %s has no secret", id)
	}

	return s.updateLogins(ctx, k, func(state access.State, user bus.User) (loginChange, error) {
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
func rotateLoginToken(state access.State, creator string, user bus.User, id string, request bus.TokenRotation) (bus.User, error) {
	old, exists := user.LoginToken(id)
	if !exists {
		return user, TokenNotFoundError(id)
	}

	successor := bus.LoginTokenFor(request.Secret)
	if stored, exists := user.LoginToken(successor.ID); exists && stored.Matches(request.Secret) && user.TokenEnd(stored, state.Now) == "" {
		return user, nil // a repeated request
	}
	if err := checkRotatable(state, user, old, successor.ID); err != nil {
		return user, err
	}

	settings := bus.NewLoginToken{Account: old.Account, Name: old.Name, Leaf: old.Leaf, TTL: request.TTL, Permanent: request.Permanent}
	if request.TTL == 0 && !request.Permanent {
		settings.TTL = originalLifetime(user, old)
		settings.Permanent = settings.TTL == 0
	}

	overlap := bus.DefaultTokenOverlap
	if request.Overlap != nil {
		overlap = *request.Overlap
	}
	return addLoginToken(state, creator, withTokenEndingBy(user, id, timestampOf(state).Add(overlap)), successor, settings)
}

// checkRotatable returns an error unless user's token old may get a successor with the ID successorID.
func checkRotatable(state access.State, user bus.User, old bus.LoginToken, successorID string) error {
	// Replacing the first successor here could lock out an application that already has it.
	if existing := user.WorkingSuccessor(old, state.Now); existing != "" {
		return bus.E(bus.Conflict, "token %s of %s has already been rotated, and its successor is %s", old.ID, user.Handle, existing).
			WithHint("only if the successor's secret is lost: unibusctl token rotate %s --overlap 0s", existing)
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

// originalLifetime returns the lifetime with which user's token t was created, or 0 if it had no expiry.
func originalLifetime(user bus.User, t bus.LoginToken) time.Duration {
	// An earlier rotation, whose successor has been revoked, has shortened t. The last successor still has the lifetime.
	if successors := user.TokenSuccessors(t); len(successors) > 0 {
		t = successors[len(successors)-1]
	}
	if t.ExpiresAt == nil {
		return 0
	}
	return min(max(t.ExpiresAt.Sub(t.CreatedAt).Round(time.Second), time.Second), bus.MaxLoginTokenTTL)
}

// withTokenEndingBy returns user with their token id expiring at end, unless it expires earlier.
func withTokenEndingBy(user bus.User, id string, end time.Time) bus.User {
	tokens := slices.Clone(user.LoginTokens())
	for i, t := range tokens {
		if t.ID == id && (t.ExpiresAt == nil || t.ExpiresAt.After(end)) {
			tokens[i].ExpiresAt = &end
		}
	}
	return user.WithLoginTokens(tokens)
}
