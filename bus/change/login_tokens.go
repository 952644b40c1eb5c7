package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// AddLoginToken stores a new login token of user k. t is the result of bus.GenerateLoginToken.
func (s *Store) AddLoginToken(
	ctx context.Context, k bus.UserKey, t bus.LoginToken, n bus.NewLoginToken,
) (info bus.LoginTokenInfo, res Result, err error) {
	if err := n.Validate(); err != nil {
		return info, res, err
	}
	res, err = s.updateLogins(ctx, k, func(state access.State, u bus.User) (loginChange, error) {
		next, err := addLoginToken(state, s.caller.Name, u, t, n)
		stored, _ := next.LoginToken(t.ID)
		info = access.TokenInfo(next, stored, state.Now)
		return loginChange{user: next, summary: fmt.Sprintf("created token %s of %s", t.ID, u.Handle)}, err
	})
	return info, res, err
}

// addLoginToken returns u with a new token, of which t has the ID and the hash. by is who will see its secret.
func addLoginToken(state access.State, by string, u bus.User, t bus.LoginToken, n bus.NewLoginToken) (bus.User, error) {
	if err := checkNewLoginToken(state, by, u, n.Account); err != nil {
		return u, err
	}
	if n.Leaf {
		if err := checkNewLeafToken(state, by, u, n.Account); err != nil {
			return u, err
		}
	}
	t.Leaf = n.Leaf
	t.Name = n.Name
	t.Account = n.Account
	t.CreatedBy = by
	t.CreatedAt = access.GrantTimestamp(state, u.Key, "")
	if !n.Permanent {
		t.ExpiresAt = new(timestampOf(state).Add(cmp.Or(n.TTL, bus.DefaultLoginTokenTTL)))
	}
	if by != u.Key.NKey() {
		if usesDefault := !n.Permanent && n.TTL == 0; usesDefault {
			t.ExpiresAt = newUserExpiry(state, Caller{Name: by}, bus.Member, t.ExpiresAt)
		}
		if err := access.MayDelegate(state, by, access.Delegation{To: u, Until: t.ExpiresAt}); err != nil {
			return u, err
		}
	}
	tokens := slices.Clone(u.LoginTokens())
	if len(tokens) >= bus.MaxLoginTokens { // make room by dropping the oldest token that has ended
		i := slices.IndexFunc(tokens, func(t bus.LoginToken) bool { return u.TokenEnd(t, state.Now) != "" })
		if i < 0 {
			return u, bus.E(bus.Conflict, "%s has %d login tokens, the most a user may have", u.Handle, len(tokens)).
				WithHint("unibusctl token list --user %s", u.Handle)
		}
		tokens = slices.Delete(tokens, i, i+1)
	}
	return u.WithLoginTokens(append(tokens, t)), nil
}

func checkNewLoginToken(state access.State, by string, u bus.User, account bus.AppAccount) error {
	if err := cmp.Or(requireLevel(state, stream.Level9, "login tokens need"), checkUserMutable(u)); err != nil {
		return err
	}
	_, hasGrant := u.GrantFor(account, state.Now)
	switch {
	case by != u.Key.NKey() && !u.Kind().IsMachine():
		return bus.E(bus.Forbidden, "can't create a token for %s, who is not a machine user: a person creates their own login tokens",
			u.Handle).
			WithHint("if this user is an application, make it a machine user: unibusctl user set %s --machine", u.Handle)
	case !u.ActiveAt(state.Now):
		return bus.E(bus.Conflict, "%s is suspended or has expired", u.Handle).WithHint("unibusctl user show %s", u.Handle)
	case account != "" && !hasGrant:
		return bus.E(bus.Conflict, "%s has no grant for account %s", u.Handle, account).
			WithHint("an admin runs: unibusctl account grant %s %s", account, u.Handle)
	case account == "" && u.DefaultAccount != "":
		return bus.E(bus.Conflict, "%s has the default account %s, and users with a default account can't use rooms",
			u.Handle, u.DefaultAccount).
			WithHint("unibusctl token create --account %s", u.DefaultAccount)
	}
	return nil
}

func checkNewLeafToken(state access.State, by string, u bus.User, account bus.AppAccount) error {
	switch {
	case !u.Kind().IsMachine():
		return bus.E(bus.Forbidden, "%s is a person, and only a machine can be a leaf node", u.Handle).
			WithHint("unibusctl token create MACHINE --account %s --leaf --out DIR", account)
	case by == u.Key.NKey() && u.Role != bus.Admin:
		return bus.E(bus.Forbidden, "only an admin can make a machine a leaf node")
	case !u.MayBeLeaf(account, state.Now):
		return bus.E(bus.Conflict, "%s has limited rights in account %s, but nats-server can't enforce those limits on a leaf node",
			u.Handle, account).
			WithHint("give the site an account of its own: unibusctl help leaf-nodes")
	}
	return requireLevel(state, stream.Level11, "leaf nodes need")
}

// RevokeLoginToken ends user k's login token permanently, and closes the connections that have used it.
func (s *Store) RevokeLoginToken(ctx context.Context, k bus.UserKey, id string) (Result, error) {
	return s.updateLogins(ctx, k, func(_ access.State, u bus.User) (loginChange, error) {
		tokens := slices.Clone(u.LoginTokens())
		i := slices.IndexFunc(tokens, func(t bus.LoginToken) bool { return t.ID == id })
		if i < 0 {
			return loginChange{}, TokenNotFoundError(id)
		}
		tokens[i].Ended = bus.TokenRevoked
		return loginChange{u.WithLoginTokens(tokens), fmt.Sprintf("revoked token %s of %s", id, u.Handle), true}, nil
	})
}

// TokenNotFoundError returns the error for a login token that does not exist, or that the caller may not see.
func TokenNotFoundError(id string) error {
	return bus.E(bus.NotFound, "no login token %.16s", id).WithHint("unibusctl token list")
}

// withEndedTokens is given a user's old record was and their next record u. It returns u with the end recorded of each token
// that does not work under one of the two records, so that no later change makes the token work again. The old record counts
// too, because a token may have ended by an expiry, which writes nothing.
func withEndedTokens(was, u bus.User, now time.Time) bus.User {
	tokens := slices.Clone(u.LoginTokens())
	for i, t := range tokens {
		if _, existed := was.LoginToken(t.ID); existed {
			tokens[i].Ended = cmp.Or(was.TokenEnd(t, now), u.TokenEnd(t, now))
		}
	}
	return withEndedWorkloads(was, u.WithLoginTokens(tokens), now)
}

func countValidTokens(u bus.User, now time.Time) (n int) {
	for _, t := range u.LoginTokens() {
		if u.TokenEnd(t, now) == "" {
			n++
		}
	}
	return n
}

// revokesLoginToken reports whether a token that had not ended in the old record was is revoked in the new record u.
func revokesLoginToken(was, u bus.User) bool {
	return slices.ContainsFunc(u.LoginTokens(), func(t bus.LoginToken) bool {
		old, existed := was.LoginToken(t.ID)
		return existed && old.Ended == "" && t.Ended == bus.TokenRevoked
	})
}
