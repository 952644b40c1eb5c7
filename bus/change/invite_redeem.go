package change

import (
	"cmp"
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// inviterAsCaller returns the creator of invite i as the Caller on whose behalf the invite is redeemed. The Store then checks
// before each write that the creator is still an active admin, and delays changes to the creator's access meanwhile. So once a
// revoke of the creator returns, none of their invites can admit anybody.
func (s *Store) inviterAsCaller(i invite) Caller {
	c := Caller{Name: i.CreatedBy, Key: s.caller.Key}
	if k, err := bus.ParseUserKey(i.CreatedBy); err == nil {
		c.Key = k
	}
	c.Check = func(state access.State) error {
		if err := checkInviteCreator(state, i); err != nil || s.caller.Check == nil {
			return err
		}
		return s.caller.Check(state)
	}
	return c
}

// RedeemInvite registers key as a new user with the role, rooms and accounts of the invite that token identifies. It first binds the
// invite to key, which grants nothing yet but excludes all other keys. Then it writes the user and the memberships, like
// AddUser and SetMember. After an interruption, calling it again with the same key completes the work, even with another
// handle.
func (s *Store) RedeemInvite(ctx context.Context, token string, key bus.UserKey, handle bus.Handle) (Result, error) {
	if err := s.core.ensureCurrent(ctx); err != nil {
		return Result{}, err
	}
	i, rev, err := s.core.loadRedeemableInvite(ctx, token, key)
	if err != nil {
		return Result{}, err
	}
	a := s.newAttempt()
	defer a.End()
	switch {
	case i.Handle != "" && handle != "" && handle != i.Handle:
		return Result{}, bus.E(bus.Conflict, "this invite can only be used with the username %s", i.Handle).
			WithHint("run the command again without --handle")
	case i.Handle != "":
		handle = i.Handle
		if i.Status == bus.InviteOpen { // an earlier release may have given the name away
			if err := checkHandleAvailable(a.State(), Caller{Name: i.CreatedBy},
				&handleClaim{handle: handle, key: key, invited: true}); err != nil {
				return Result{}, err
			}
		}
	case handle == "":
		return Result{}, bus.E(bus.Invalid, "this invite doesn't include a username, so you need to choose one").
			WithHint("run the command again with --handle NAME")
	default: // checked before the invite is bound; the rules for new users apply, even if an admin made the invite
		if err := cmp.Or(bus.CheckReservedHandle(handle, false), a.checkChosenHandle(ctx, handle, key)); err != nil {
			if e := new(bus.Error); bus.CodeOf(err) == bus.Conflict && errors.As(err, &e) {
				return Result{}, e.WithHint("choose a different username with --handle")
			}
			return Result{}, err
		}
	}
	if i.Status == bus.InviteOpen {
		if err := requireUnregistered(a.State(), key); err != nil {
			return Result{}, err
		}
		now := a.timestamp()
		i.Status = bus.InviteUsed
		i.UsedBy = &key
		i.UsedAt = &now
		if _, err := a.write(ctx, stream.Invites, i.ID, i, writeCondition{revision: rev}); err != nil {
			if bus.CodeOf(err) == bus.Conflict {
				return Result{}, invalidInviteError("somebody else has just used it")
			}
			return Result{}, err
		}
	}
	a.End()
	s = s.As(s.inviterAsCaller(i)) // from here on the Store checks the inviter
	res, err := s.registerInvitedUser(ctx, i, key, handle)
	if err != nil {
		return res, err
	}
	for _, r := range i.Rooms {
		// Skip a room in which the user has been already. A repeated call must not
		// undo a removal or a departure.
		if _, _, ok := s.core.State().Membership(r.Room, key); ok {
			continue
		}
		_, err := s.AdmitMember(ctx, r.Room, key, bus.MemberGrant{Role: r.Role, Topics: r.Topics})
		if code := bus.CodeOf(err); code == bus.Conflict || code == bus.NotFound { // the room was archived meanwhile
			s.core.log.Warn("an invite led into a room that is closed", "invite", i.ID, "room", r.Room, "err", err)
			continue
		}
		if err != nil {
			return res, err
		}
	}
	return res, nil
}

// registerInvitedUser registers the user of an invite, or confirms the registration again on a retry.
func (s *Store) registerInvitedUser(ctx context.Context, i invite, key bus.UserKey, handle bus.Handle) (Result, error) {
	u, _, known := s.core.State().User(key)
	if !known {
		return s.addUser(ctx, key, handle, i.Handle == handle, i.Role, i.applyTo)
	}
	if u.Status != bus.Active {
		return Result{}, invalidInviteError("the user is " + string(u.Status))
	}
	return s.updateUser(ctx, key, "registered", func(access.State, *bus.User) (bool, error) { return false, nil })
}

// applyTo returns the new user u with the invite's expiry and accounts. The grants are part of the write that creates the user,
// so that joining again can't bring back a grant that an admin has revoked.
func (i invite) applyTo(state access.State, u bus.User) bus.User {
	u.ExpiresAt = i.Until
	if i.Access != 0 {
		u.ExpiresAt = new(u.CreatedAt.Add(time.Duration(i.Access) * time.Second))
	}
	u.DefaultAccount = i.DefaultAccount
	return transition.New(i.CreatedBy, state.Now, state.Level).GrantToHost(u, i.Accounts, bus.User{})
}
