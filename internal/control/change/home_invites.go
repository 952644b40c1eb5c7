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

// This file has the rules for invites whose user gets a home account. Those are the only invites that owners can create,
// because an owner could redeem an invite themselves.

// InviteHome returns the home account of the invite that inviter requests, or "" if it has none.
func InviteHome(state access.State, inviter string, req bus.NewInvite) bus.AppAccount {
	if _, isOwner := actingOwner(state, inviter); isOwner && req.Home == "" && len(req.Accounts) > 0 {
		return req.Accounts[0].Account
	}
	return req.Home
}

// checkInviter returns an error if the caller may not create the single-use invite req because of its home account, or
// because it has none.
func (a *Attempt) checkInviter(ctx context.Context, state access.State, req bus.NewInvite) error {
	if req.Home == "" {
		return checkAdminOrOwner(state, a.caller.Name, "" /* no account, so only admins pass */)
	}

	if err := a.checkNewHomeName(ctx, state, req.Handle, req.Home); err != nil {
		return err
	}
	if err := checkHomeHasSpace(state, req.Home); err != nil {
		return err
	}

	stored, err := a.listHomeInvites(ctx, req.Home)
	if err != nil {
		return err
	}
	if len(stored) >= record.MaxHomeInvites {
		return bus.E(bus.Conflict, "account %s has %d invites, the most it may have. Used and withdrawn ones count for 31 days",
			req.Home, len(stored)).
			WithHint("ask an admin to invite the user")
	}
	return nil
}

// AccountInvites returns the invites whose home is account, newest first.
func (s *Store) AccountInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error) {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return nil, err
	}
	invites, err := s.core.listHomeInvites(ctx, account)
	return withValidity(s.State(), invites), err
}

func (c *storeCore) listHomeInvites(ctx context.Context, account bus.AppAccount) ([]bus.InviteInfo, error) {
	all, err := c.listInvites(ctx)
	return slices.DeleteFunc(all, func(i bus.InviteInfo) bool { return i.Home != account }), err
}

// HomeOfInvite returns the home account of the invite with this ID. It returns "" if there is no such invite, or if it has
// no home.
func (s *Store) HomeOfInvite(ctx context.Context, id string) (bus.AppAccount, error) {
	if !inviteIDPattern.MatchString(id) {
		return "", nil
	}
	inv, _, err := s.core.readInvite(ctx, id)
	if bus.CodeOf(err) == bus.Unavailable {
		return "", err
	}
	return inv.Home, nil
}

// checkOwnsInvite returns the error for a missing invite, unless owner owns the home account of the one with this ID.
func (s *Store) checkOwnsInvite(ctx context.Context, owner record.User, id string) error {
	home, err := s.HomeOfInvite(ctx, id)
	if err != nil {
		return err
	}
	if !access.Owns(s.State(), owner.Key, home) {
		return noInviteError(id)
	}
	return nil
}

// inviterLostReason checks that the creator of a single-use invite has been an admin, or an owner of the invite's home
// account, without interruption since the given time. It returns the reason if not, and "" if so.
func inviterLostReason(state access.State, createdBy string, since time.Time, home bus.AppAccount) string {
	creatorKey, err := bus.ParseUserKey(createdBy)
	if home == "" || err != nil {
		return AdminLostReason(state, createdBy, since)
	}

	// Owners read this reason, so it mustn't say what has happened to an admin.
	creator, _, _ := state.User(creatorKey)
	if held, _ := access.HeldSince(state, creatorKey, access.Right{Account: home, Admin: true}, since); !held || creator.RotatedTo != nil {
		return fmt.Sprintf("%s, who made it, has since lost the permission to invite, or replaced their key", state.NameOf(creatorKey))
	}
	return ""
}

// asInvitedHomeUser turns u, who joins with the invite i and has its grant, into a home user. Their expiry moves to the
// grant, where an owner can extend it. It is shortened if the inviter's own access now ends sooner.
func asInvitedHomeUser(state access.State, u record.User, i invite) record.User {
	grant, _ := u.OwnGrant(i.Home, state.Now)
	grant.Delegated = true
	grant.ExpiresAt = earlier(u.ExpiresAt, access.LatestInvitedAccess(state, i.CreatedBy, i.Home))

	u.Home = i.Home
	u.ExpiresAt = nil
	return u.WithAccountGrants([]record.AccountGrant{grant})
}
