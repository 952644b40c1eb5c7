package change

import (
	"cmp"
	"context"
	"fmt"
	"reflect"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// GrantAccount lets a user connect to an application account, or changes their grant. If the permissions change, it
// closes the user's connections to that account, which then reconnect with the new permissions.
func (s *Store) GrantAccount(ctx context.Context, account bus.AppAccount, userKey bus.UserKey, request bus.GrantChange) (Result, error) {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return Result{}, err
	}
	if err := request.Validate(s.core.now()); err != nil {
		return Result{}, err
	}

	return s.updateLogins(ctx, userKey, func(state access.State, user record.User) (loginChange, error) {
		// Note what the user has now: whether they have a grant of their own, and which grant is in effect, which may
		// come from a single sign-on group.
		_, hadDirectGrant := user.OwnGrant(account, state.Now)
		oldGrant, _ := user.GrantFor(account, state.Now)

		updated, err := grantAccount(state, s.caller.Name, user, account, request)
		if err != nil {
			return loginChange{}, err
		}

		newGrant, hasAccess := updated.GrantFor(account, state.Now)
		if !hasAccess {
			// The request has handed the decision back to the user's groups, and they don't give this account. The
			// summary says so.
			return loginChange{
				user: updated, disconnect: true,
				summary:        fmt.Sprintf("left account %s of %s to their groups, which do not give it", account, user.Handle),
				alreadySummary: fmt.Sprintf("already_left: no group gives %s account %s", user.Handle, account),
			}, nil
		}

		terms := describeGrantTerms(newGrant)
		if updated.DefaultAccount == account {
			terms += ", as their default"
		}

		return loginChange{
			user:           updated,
			summary:        fmt.Sprintf("granted account %s to %s: %s", account, user.Handle, terms),
			alreadySummary: fmt.Sprintf("already_granted: %s already has account %s: %s", user.Handle, account, terms),
			// Connections with outdated permissions can exist if the user already had a grant, directly or from a
			// group, or if their default account changes.
			disconnect: hadDirectGrant || request.Default || oldGrant.IsByGroup(),
		}, nil
	})
}

// describeGrantTerms describes what grant gives, as in "<permissions>, until <time>".
func describeGrantTerms(grant record.AccountGrant) string {
	terms := grant.String()
	if grant.MaxConnections != 0 {
		terms += ", " + grant.MaxConnections.String()
	}
	if grant.ExpiresAt != nil {
		terms += ", until " + formatExpiry(grant.ExpiresAt)
	}
	return terms
}

// RevokeAccount removes user k's access to an application account, invalidates their login tokens for it, and closes
// their connections there. No single sign-on group gives the access back. A default account stays the default, so a
// login with only the user's nkey is rejected.
func (s *Store) RevokeAccount(ctx context.Context, account bus.AppAccount, k bus.UserKey) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u record.User) (loginChange, error) {
		next, err := revokeAccount(state, s.caller.Name, u, account)
		return loginChange{
			user: next, disconnect: true,
			summary:        fmt.Sprintf("ended the access of %s to account %s", u.Handle, account),
			alreadySummary: fmt.Sprintf("already_revoked: %s has no access to account %s", u.Handle, account),
		}, err
	})
}

// ExpiredGrants returns, for each user, the application accounts whose grants have expired but aren't yet marked as
// expired in the user's record. It omits revoked users.
func (s *Store) ExpiredGrants() map[bus.UserKey][]bus.AppAccount {
	state := s.State()
	expiredByUser := map[bus.UserKey][]bus.AppAccount{}
	for u := range access.CurrentUsersWith(state, access.HasTemporaryGrant) {
		if _, expired := transition.ExpireGrants(u, state.Now); len(expired) > 0 && u.Status != bus.Revoked {
			expiredByUser[u.Key] = expired
		}
	}
	return expiredByUser
}

// ExpireGrants records the expiry of user k's grants, and confirms that their connections are closed. The expiry itself takes
// effect in every service without a write.
func (s *Store) ExpireGrants(ctx context.Context, k bus.UserKey) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u record.User) (loginChange, error) {
		next, _ := transition.ExpireGrants(u, state.Now)
		return loginChange{user: next, summary: "expired grants of " + string(u.Handle), disconnect: true}, nil
	})
}

// loginChange is the outcome of a decision about a user's grants, login tokens or workload logins.
type loginChange struct {
	user    record.User // the record to write
	summary string      // becomes Result.What
	// alreadySummary becomes Result.What if the user is unchanged. The default is summary with the prefix "already_".
	alreadySummary string
	// disconnect makes updateLogins check every server for stale connections, even if nothing has changed. Repeating a
	// command then confirms it.
	disconnect bool
}

// updateLogins changes a user's application account grants, login tokens or workload logins. It writes the record that
// decide returns, waits until the services have confirmed it, and closes the connections that are no longer allowed.
// decide gets the user's current record, and is called again if the write conflicts with another.
func (s *Store) updateLogins(
	ctx context.Context, userKey bus.UserKey, decide func(state access.State, newUser record.User) (loginChange, error),
) (Result, error) {
	return s.withRetry(ctx, userKey.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		oldUser, _, ok := state.User(userKey)
		if !ok {
			return Result{}, state.UserNotFoundError(userKey)
		}

		decision, err := decide(state, oldUser)
		if err != nil {
			return Result{}, err
		}

		// Mark the tokens and workload logins that have stopped working, so that no later change revives them.
		written := markEndedLogins(oldUser, decision.user, state.Now)
		res, err := a.writeAndConfirm(ctx, userKey.Hex(), written, cond)

		// The record is written even if nothing has changed, to confirm it again.
		res.Already = reflect.DeepEqual(oldUser, decision.user)
		res.OldUser, res.NewUser = oldUser, written
		res.What = decision.summary
		if res.Already {
			res.What = cmp.Or(decision.alreadySummary, "already_"+decision.summary)
		}

		// Look for connections to close if the decision asks for that, or the user has lost a grant or a way to log in.
		if !decision.disconnect && !hasLostLogin(oldUser, written, state.Now) {
			return res, retryOnConflict(err)
		}
		return a.closeStaleConnections(ctx, res, retryOnConflict(err), userKey)
	})
}
