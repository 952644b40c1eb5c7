package change

import (
	"cmp"
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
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
	switch {
	case inv.Handle != "" && handle != "" && handle != inv.Handle:
		return Result{}, bus.E(bus.Conflict, "this invite can only be used with the username %s", inv.Handle).
			WithHint("run the command again without --handle")
	case inv.Handle != "":
		handle = inv.Handle
		if inv.Status == bus.InviteOpen { // the invite reserves the name, but an earlier release may have given it away
			if err := checkHandleAvailable(a.State(), Caller{Name: inv.CreatedBy},
				&handleClaim{handle: handle, key: key, invited: true}); err != nil {
				return Result{}, err
			}
		}
	case handle == "":
		return Result{}, bus.E(bus.Invalid, "this invite doesn't include a username, so you need to choose one").
			WithHint("run the command again with --handle NAME")
	default: // the rules for new users apply to a chosen name, even if an admin made the invite
		if err := cmp.Or(bus.CheckReservedHandle(handle, false /* byOps */), a.checkChosenHandle(ctx, handle, key)); err != nil {
			if busErr := new(bus.Error); bus.CodeOf(err) == bus.Conflict && errors.As(err, &busErr) {
				return Result{}, busErr.WithHint("choose a different username with --handle")
			}
			return Result{}, err
		}
	}

	// Bind the invite to this key, unless an interrupted call has done so.
	if inv.Status == bus.InviteOpen {
		if err := requireUnregistered(a.State(), key); err != nil {
			return Result{}, err
		}
		now := a.timestamp()
		inv.Status = bus.InviteUsed
		inv.UsedBy = &key
		inv.UsedAt = &now
		if _, err := a.write(ctx, stream.Invites, inv.ID, inv, writeCondition{revision: rev}); err != nil {
			if bus.CodeOf(err) == bus.Conflict {
				return Result{}, invalidInviteError("somebody else has just used it")
			}
			return Result{}, err
		}
	}
	a.End()

	// Register the user and add them to the rooms. From here on, the Store checks the inviter before each write.
	s = s.As(s.inviterAsCaller(inv))
	res, err := s.registerInvitedUser(ctx, inv, key, handle)
	if err != nil {
		return res, err
	}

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
			return res, err
		}
	}
	return res, nil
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
	return s.updateUser(ctx, key, "registered", func(access.State, *bus.User) (bool, error) { return false, nil })
}

// applyTo returns the new user u with the invite's expiry and its grants for application accounts. The grants are part
// of the write that creates the user, so that joining again can't bring back a grant that an admin has revoked.
func (i invite) applyTo(state access.State, u bus.User) bus.User {
	u.ExpiresAt = i.Until
	if i.Access != 0 { // the duration of the access in seconds, as an alternative to Until
		u.ExpiresAt = new(u.CreatedAt.Add(time.Duration(i.Access) * time.Second))
	}
	u.DefaultAccount = i.DefaultAccount
	return transition.New(i.CreatedBy, state.Now).GrantToHost(u, i.Accounts, bus.User{} /* no previous holder of the username */)
}
