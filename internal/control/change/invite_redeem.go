package change

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

// inviterAsCaller returns the creator of invite i as the Caller on whose behalf the invite is redeemed. The Store then
// checks before each write that the creator is still an active admin, and delays changes to the creator's access
// meanwhile. So once a revocation of the creator returns, none of their invites can admit anybody.
func (s *Store) inviterAsCaller(i invite) Caller {
	inviter := Caller{Name: i.CreatedBy, Key: s.caller.Key}
	if k, err := bus.ParseUserKey(i.CreatedBy); err == nil { // CreatedBy is not a key if an operator made the invite
		inviter.Key = k
	}

	// The check of the Store's original caller, if any, still applies too.
	inviter.Check = func(state access.State) error {
		if err := checkInviteCreator(state, i); err != nil || s.caller.Check == nil {
			return err
		}
		return s.caller.Check(state)
	}
	return inviter
}

// RedeemInvite registers key as a new user with the role, rooms and accounts of the invite that token identifies.
// handle is the username that the user has chosen, and may be empty if the invite specifies one.
//
// It first binds the invite to key, which grants nothing yet but excludes all other keys. Then it writes the user and
// the memberships, like AddUser and SetMember. After an interruption, calling it again with the same key completes the
// work, even with another username.
func (s *Store) RedeemInvite(ctx context.Context, token string, key bus.UserKey, handle bus.Handle) (Result, error) {
	if err := s.core.ensureCurrent(ctx); err != nil {
		return Result{}, err
	}
	inv, rev, err := s.core.loadRedeemableInvite(ctx, token, key)
	if err != nil {
		return Result{}, err
	}

	a := s.newAttempt()
	defer a.End()

	// Settle the username before the invite is bound, so that a bad name doesn't use up the invite.
	handle, err = a.chooseInvitedHandle(ctx, inv, key, handle)
	if err != nil {
		return Result{}, err
	}
	if inv.Status == bus.InviteOpen { // otherwise an interrupted call has bound it
		if err := a.bindInvite(ctx, &inv, rev, key); err != nil {
			return Result{}, err
		}
	}
	a.End()

	// From here on, the Store checks the inviter before each write.
	asInviter := s.As(s.inviterAsCaller(inv))
	res, err := asInviter.registerInvitedUser(ctx, inv, key, handle)
	if err != nil {
		return res, err
	}
	return res, asInviter.joinInvitedRooms(ctx, inv, key)
}

// chooseInvitedHandle returns the username with which key redeems inv, or an error if it isn't available. requested is
// the name that the user has chosen, and may be empty if the invite specifies one.
func (a *Attempt) chooseInvitedHandle(ctx context.Context, inv invite, key bus.UserKey, requested bus.Handle) (bus.Handle, error) {
	switch {
	case inv.Handle == "" && requested == "":
		return "", bus.E(bus.Invalid, "this invite doesn't include a username, so you need to choose one").
			WithHint("run the command again with --handle NAME")
	case inv.Handle == "": // the rules for new users apply to a chosen name, even if an admin made the invite
		err := a.checkNewUserHandle(ctx, requested, key)
		if busErr, ok := errors.AsType[*bus.Error](err); ok && bus.CodeOf(err) == bus.Conflict {
			return "", busErr.WithHint("choose a different username with --handle")
		}
		return requested, err
	case requested != "" && requested != inv.Handle:
		return "", bus.E(bus.Conflict, "this invite can only be used with the username %s", inv.Handle).
			WithHint("run the command again without --handle")
	case inv.Status == bus.InviteOpen: // the invite reserves the name, but an earlier release may have given it away
		claim := handleClaim{handle: inv.Handle, key: key, invited: true}
		return inv.Handle, checkHandleAvailable(a.State(), Caller{Name: inv.CreatedBy}, &claim)
	}
	return inv.Handle, nil
}

// checkNewUserHandle returns an error unless the new user with that key may choose the username handle.
func (a *Attempt) checkNewUserHandle(ctx context.Context, handle bus.Handle, key bus.UserKey) error {
	if err := bus.CheckReservedHandle(handle, false /* byOps */); err != nil {
		return err
	}
	return a.checkChosenHandle(ctx, handle, key)
}

// bindInvite marks the open invite inv as used by key, and stores it if its record still has the revision rev.
func (a *Attempt) bindInvite(ctx context.Context, inv *invite, rev uint64, key bus.UserKey) error {
	if err := requireUnregistered(a.State(), key); err != nil {
		return err
	}

	inv.Status = bus.InviteUsed
	inv.UsedBy = &key
	inv.UsedAt = new(a.timestamp())
	_, err := a.write(ctx, stream.Invites, inv.ID, *inv, writeCondition{revision: rev})
	if bus.CodeOf(err) == bus.Conflict {
		return invalidInviteError("somebody else has just used it")
	}
	return err
}

// joinInvitedRooms adds the user with that key to the rooms of inv.
func (s *Store) joinInvitedRooms(ctx context.Context, inv invite, key bus.UserKey) error {
	for _, invited := range inv.Rooms {
		// Skip a room that the user has been in already. A repeated call must not undo a removal or a departure.
		if _, _, ok := s.core.State().Membership(invited.Room, key); ok {
			continue
		}

		_, err := s.AdmitMember(ctx, invited.Room, key, bus.MemberGrant{Role: invited.Role, Topics: invited.Topics})
		if code := bus.CodeOf(err); code == bus.Conflict || code == bus.NotFound { // the room was archived meanwhile
			s.core.log.Warn("an invite led into a room that is closed", "invite", inv.ID, "room", invited.Room, "err", err)
			continue
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// registerInvitedUser registers the user of an invite. If an interrupted call has already done so, it makes sure that
// all services know about the registration.
func (s *Store) registerInvitedUser(ctx context.Context, inv invite, key bus.UserKey, handle bus.Handle) (Result, error) {
	user, _, known := s.core.State().User(key)
	if !known {
		return s.addUser(ctx, key, handle, inv.Handle == handle /* invited */, inv.Role, inv.applyTo)
	}
	if user.Status != bus.Active {
		return Result{}, invalidInviteError("the user is " + string(user.Status))
	}

	// Rewrite the unchanged record, which waits until all services have confirmed it.
	return s.updateUser(ctx, key, "registered", func(access.State, *record.User) (bool, error) { return false, nil })
}

// applyTo returns the new user u with the invite's expiry and its grants for application accounts. The grants are part
// of the write that creates the user, so that joining again can't bring back a grant that an admin has revoked.
func (i invite) applyTo(state access.State, u record.User) record.User {
	u.ExpiresAt = i.Until
	if i.Access != 0 { // the duration of the access in seconds, as an alternative to Until
		u.ExpiresAt = new(u.CreatedAt.Add(time.Duration(i.Access) * time.Second))
	}
	u.DefaultAccount = i.DefaultAccount
	u = transition.New(i.CreatedBy, state.Now).GrantToHost(u, i.Accounts, record.User{} /* no previous holder of the username */)
	if i.Home != "" {
		return asInvitedHomeUser(state, u, i)
	}
	return u
}
