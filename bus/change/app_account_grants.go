package change

import (
	"context"
	"fmt"
	"reflect"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
)

// GrantAccount lets user k connect to an application account, or changes their grant. If the rights change, it closes the user's
// connections to that account, which then reconnect with the new ones.
func (s *Store) GrantAccount(ctx context.Context, account bus.AppAccount, k bus.UserKey, c bus.GrantChange) (Result, error) {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return Result{}, err
	}
	if err := c.Validate(s.core.now()); err != nil {
		return Result{}, err
	}
	return s.updateLogins(ctx, k, func(state access.State, u bus.User) (loginChange, error) {
		_, hadGrant := u.OwnGrant(account, state.Now)
		current, _ := u.GrantFor(account, state.Now)
		next, err := grantAccount(state, s.caller.Name, u, account, c)
		g, hasAccess := next.GrantFor(account, state.Now)
		if !hasAccess { // the change has returned the user to their groups, which give nothing here
			return loginChange{next, fmt.Sprintf("left account %s of %s to their groups, which do not give it", account, u.Handle), true}, err
		}
		what := fmt.Sprintf("granted account %s to %s: %s", account, u.Handle, g.AccountRights)
		if g.MaxConnections != 0 {
			what += ", " + g.MaxConnections.String()
		}
		if g.ExpiresAt != nil {
			what += ", until " + formatExpiry(g.ExpiresAt)
		}
		if next.DefaultAccount == account {
			what += ", as their default"
		}
		return loginChange{next, what, hadGrant || c.Default || current.IsByGroup()}, err
	})
}

// RevokeAccount ends user k's access to an application account, with their login tokens for it, and closes their connections
// there. No single sign-on group gives it back. A default account stays the default, so the user's bare nkey is refused.
func (s *Store) RevokeAccount(ctx context.Context, account bus.AppAccount, k bus.UserKey) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u bus.User) (loginChange, error) {
		next, err := revokeAccount(state, s.caller.Name, u, account)
		return loginChange{next, fmt.Sprintf("revoked account %s of %s", account, u.Handle), true}, err
	})
}

// ExpiredGrants returns, by user, the accounts whose grants have expired without that being recorded.
func (s *Store) ExpiredGrants() map[bus.UserKey][]bus.AppAccount {
	state := s.State()
	out := map[bus.UserKey][]bus.AppAccount{}
	for _, u := range state.UsersWithLogins() {
		if _, expired := transition.ExpireGrants(u, state.Now); len(expired) > 0 && u.Status != bus.Revoked {
			out[u.Key] = expired
		}
	}
	return out
}

// ExpireGrants records the expiry of user k's grants, and confirms that their connections are closed. The expiry itself takes
// effect in every service without a write.
func (s *Store) ExpireGrants(ctx context.Context, k bus.UserKey) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u bus.User) (loginChange, error) {
		next, _ := transition.ExpireGrants(u, state.Now)
		return loginChange{next, "expired grants of " + string(u.Handle), true}, nil
	})
}

// loginChange is a decision about a user's grants or login tokens.
type loginChange struct {
	user bus.User
	what string // Result.What
	// disconnect makes the writer check every server, also if nothing has changed. Repeating a command then confirms it.
	disconnect bool
}

// updateLogins writes the record of user k as decide returns it, confirms that, and closes the connections that it ends.
func (s *Store) updateLogins(
	ctx context.Context, k bus.UserKey, decide func(state access.State, u bus.User) (loginChange, error),
) (Result, error) {
	return s.withRetry(ctx, k.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		old, _, ok := state.User(k)
		if !ok {
			return Result{}, state.UserNotFoundError(k)
		}
		c, err := decide(state, old)
		if err != nil {
			return Result{}, err
		}
		u := withEndedTokens(old, c.user, state.Now)
		res, err := a.writeAndConfirm(ctx, k.Hex(), u, cond)
		res.Already = reflect.DeepEqual(old, c.user)
		res.OldUser, res.NewUser = old, u
		res.What = c.what
		if res.Already {
			res.What = "already_" + res.What
		}
		if !c.disconnect && !hasLostLogin(old, u, state.Now) {
			return res, retryOnConflict(err)
		}
		return a.closeStaleConnections(ctx, res, retryOnConflict(err), k)
	})
}
