package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// AddLoginToken stores a new login token for a user, and returns its public data. token is the result of
// record.GenerateLoginToken, and request has its settings.
func (s *Store) AddLoginToken(
	ctx context.Context, userKey bus.UserKey, token record.LoginToken, request bus.NewLoginToken,
) (info bus.LoginTokenInfo, res Result, err error) {
	if err := request.Validate(); err != nil {
		return info, res, err
	}

	res, err = s.updateLogins(ctx, userKey, func(state access.State, user record.User) (loginChange, error) {
		updated, err := addLoginToken(state, s.caller.Name, user, token, request)
		stored, _ := updated.LoginToken(token.ID)
		info = access.TokenInfo(updated, stored, state.Now)
		return loginChange{user: updated, summary: fmt.Sprintf("created token %s of %s", token.ID, user.Handle)}, err
	})
	return info, res, err
}

// addLoginToken returns user with a new login token added. token supplies the ID and the hash of the secret, and
// request the settings. creator is who will see the secret. It returns an error if creator may not create such a token.
func addLoginToken(state access.State, creator string, user record.User, token record.LoginToken, request bus.NewLoginToken) (record.User, error) {
	if err := checkMayMakeToken(state, creator, user, request.Account, request.Leaf); err != nil {
		return user, err
	}
	if err := checkNewLoginToken(state, creator, user, request.Account); err != nil {
		return user, err
	}
	if request.Leaf {
		if err := checkNewLeafToken(state, creator, user, request.Account); err != nil {
			return user, err
		}
	}

	token.Leaf = request.Leaf
	token.Name = request.Name
	token.Account = request.Account
	token.CreatedBy = creator
	token.CreatedAt = access.GrantTimestamp(state, user.Key, "") // normally the current time
	if !request.Permanent {
		token.ExpiresAt = new(timestampOf(state).Add(cmp.Or(request.TTL, bus.DefaultLoginTokenTTL)))
	}

	// A token for another user may not outlast its creator's access. The default lifetime is shortened to fit, but an
	// explicit one that is too long is rejected.
	if creator != user.Key.NKey() {
		if usesDefault := !request.Permanent && request.TTL == 0; usesDefault {
			token.ExpiresAt = newUserExpiry(state, Caller{Name: creator}, bus.Member, token.ExpiresAt) // caps the expiry at the creator's own
			if owner, isOwner := actingOwner(state, creator); isOwner {
				token.ExpiresAt = earlier(token.ExpiresAt, owner.OwnerUntil(request.Account, state.Now))
			}
		}
		if err := access.MayDelegate(state, creator, accountDelegation(user, request.Account, token.ExpiresAt)); err != nil {
			return user, err
		}
	}

	// At the limit, make room by dropping the oldest token that no longer works.
	tokens := slices.Clone(user.LoginTokens())
	if len(tokens) >= record.MaxLoginTokens {
		i := slices.IndexFunc(tokens, func(t record.LoginToken) bool { return user.TokenEnd(t, state.Now) != "" }) // TokenEnd says why a token no longer works
		if i < 0 {
			return user, bus.E(bus.Conflict, "%s has %d login tokens, the most a user may have", user.Handle, len(tokens)).
				WithHint("unibusctl token list --user %s", user.Handle)
		}
		tokens = slices.Delete(tokens, i, i+1)
	}
	return user.WithLoginTokens(append(tokens, token)), nil
}

// checkNewLoginToken returns an error if creator may not create a login token for user in this application account. An
// empty account means a token for rooms.
func checkNewLoginToken(state access.State, creator string, user record.User, account bus.AppAccount) error {
	if err := checkUserMutable(user); err != nil {
		return err
	}

	_, hasGrant := user.GrantFor(account, state.Now)
	switch {
	case creator != user.Key.NKey() && !user.Kind().IsMachine():
		return bus.E(bus.Forbidden, "can't create a token for %s, who is not a machine user: a person creates their own login tokens",
			user.Handle).
			WithHint("if this user is an application, make it a machine user: unibusctl user set %s --machine", user.Handle)
	case !user.ActiveAt(state.Now):
		return bus.E(bus.Conflict, "%s is suspended or has expired", user.Handle).WithHint("unibusctl user show %s", user.Handle)
	case account != "" && !hasGrant:
		return bus.E(bus.Conflict, "%s has no grant for account %s", user.Handle, account).
			WithHint("an admin runs: unibusctl account grant %s %s %s", account, user.Handle, suggestedGrantFlags(state, user, account))
	case account == "" && user.DefaultAccount != "":
		return bus.E(bus.Conflict, "%s has the default account %s, and users with a default account can't use rooms",
			user.Handle, user.DefaultAccount).
			WithHint("unibusctl token create --account %s", user.DefaultAccount)
	}
	return nil
}

// checkNewLeafToken returns an error if creator may not create a token with which user connects to account as a leaf
// node.
func checkNewLeafToken(state access.State, creator string, user record.User, account bus.AppAccount) error {
	switch {
	case !user.Kind().IsMachine():
		return bus.E(bus.Forbidden, "%s is a person, and only a machine can be a leaf node", user.Handle).
			WithHint("unibusctl token create MACHINE --account %s --leaf --out DIR", account)
	case creator == user.Key.NKey() && user.Role != bus.Admin:
		return bus.E(bus.Forbidden, "only an admin can make a machine a leaf node")
	case !user.MayBeLeaf(account, state.Now):
		return bus.E(bus.Conflict, "%s has limited rights in account %s, but nats-server can't enforce those limits on a leaf node",
			user.Handle, account).
			WithHint("give the site an account of its own: unibusctl help leaf-nodes")
	}
	return nil
}

// RevokeLoginToken revokes user k's login token permanently, and closes the connections that have used it.
func (s *Store) RevokeLoginToken(ctx context.Context, k bus.UserKey, id string) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u record.User) (loginChange, error) {
		tokens := slices.Clone(u.LoginTokens())
		i := slices.IndexFunc(tokens, func(t record.LoginToken) bool { return t.ID == id })
		if i < 0 {
			return loginChange{}, TokenNotFoundError(id)
		}

		if err := checkMayEndToken(state, s.caller.Name, u, tokens[i]); err != nil {
			return loginChange{}, err
		}

		tokens[i].Ended = bus.TokenRevoked
		summary := fmt.Sprintf("revoked token %s of %s", id, u.Handle)
		return loginChange{user: u.WithLoginTokens(tokens), summary: summary, disconnect: true}, nil
	})
}

// TokenNotFoundError returns the error for a login token that does not exist, or that the caller may not see.
func TokenNotFoundError(id string) error {
	return bus.E(bus.NotFound, "no login token %.16s", id).WithHint("unibusctl token list")
}

// markEndedLogins returns newUser, the next version of the record oldUser, with its dead logins marked. A login token
// or workload login that doesn't work under either version is marked as ended, so that no later change makes it work
// again. The old version counts too, because a token may have stopped working through an expiry, which writes nothing.
func markEndedLogins(oldUser, newUser record.User, now time.Time) record.User {
	tokens := slices.Clone(newUser.LoginTokens())
	for i, t := range tokens {
		if _, existed := oldUser.LoginToken(t.ID); existed {
			tokens[i].Ended = cmp.Or(oldUser.TokenEnd(t, now), newUser.TokenEnd(t, now)) // the reason, or "" if it still works
		}
	}
	return markEndedWorkloads(oldUser, newUser.WithLoginTokens(tokens), now)
}

func countValidTokens(u record.User, now time.Time) (n int) {
	for _, t := range u.LoginTokens() {
		if u.TokenEnd(t, now) == "" {
			n++
		}
	}
	return n
}

// revokesLoginToken reports whether a token that had not ended in oldUser is revoked in newUser.
func revokesLoginToken(oldUser, newUser record.User) bool {
	return slices.ContainsFunc(newUser.LoginTokens(), func(t record.LoginToken) bool {
		old, existed := oldUser.LoginToken(t.ID)
		return existed && old.Ended == "" && t.Ended == bus.TokenRevoked
	})
}
